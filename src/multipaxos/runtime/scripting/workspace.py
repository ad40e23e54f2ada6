"""A batch's private copy of the state, which records what was read and written."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

from immutables import Map

from multipaxos.machines import pipelines
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.expiry import Entries, Entry, text_at
from multipaxos.machines.sizes import bytes_in_message, characters_of
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.strings import CLEARING
from multipaxos.machines.walks import WALKING
from multipaxos.runtime.scripting.messages import DATA_BYTES_MAX, LISTED_KEYS_MAX, Batch, Stop

OVERHEAD_BYTES = 1024
"""What each key that is read, and each write, counts towards the limit beside its own size."""

LISTING = WALKING | {"DBSIZE"}
"""The commands whose results depend on which keys exist."""

TOO_MANY_KEYS = Failure(
    f"ERR a script cannot look at all keys while there are more than {LISTED_KEYS_MAX}"
)
NOT_UPGRADED = Failure("ERR a script cannot look at all keys until all servers are upgraded")


class Server(Protocol):
    """The server, as its worker sees it. It holds the state on which the batch runs."""

    def fetch(self, keys: Sequence[str]) -> Mapping[str, Any]:
        """Return the entries of the first *keys*, and of at least one."""

    def list_keys(self) -> Sequence[str] | None:
        """Return all keys, or None if there are too many."""

    def begin(self, index: int) -> None:
        """Start the clocks for the task at *index*."""

    def stop(self, reason: Stop) -> None:
        """End the process, in a way that no script can catch."""


class Workspace:
    """
    Applies commands to the entries that they touch, which it fetches when they are first needed.

    State: the entries *found* in the server's state; the *entries* as they are now; the *writes*
    that changed them; the keys *listed* by the server, and the *patterns* that they were searched
    for; whether all keys were deleted; and how many *bytes* count towards the limit.
    """

    def __init__(self, batch: Batch, server: Server) -> None:
        """Begin with the state of *batch*, and get what it lacks from the *server*."""
        self.machine = Dictionary().of_version(batch.version).at(batch.time)
        self.writes: list[Command] = []
        self.bytes = 0
        self._bytes_max = DATA_BYTES_MAX
        self._server = server
        self._time = batch.time
        self._at_hand = batch.entries
        self._found: dict[str, Entry] = {}
        self._entries: Entries = Map()
        self._listed: Entries | None = None
        self._patterns: set[str] = set()
        self._is_cleared = False

    @property
    def keys(self) -> list[str] | None:
        """The keys that were touched; None if any key may matter."""
        return None if self._patterns or self._is_cleared else list(self._found)

    def begin_task(self) -> None:
        """Give the next task its own allowance."""
        self._bytes_max = self.bytes + DATA_BYTES_MAX

    def count(self, size: int) -> None:
        """Count *size* bytes towards the task's limit, and stop the task if it is exceeded."""
        self.bytes += size
        if self.bytes > self._bytes_max:
            self._server.stop(Stop.DATA)

    def apply(self, command: Command) -> Result:
        """Apply the valid *command*, and return its result."""
        if command[0] in LISTING:
            return self._apply_to_all(command)
        keys = self.machine.keys(command)
        self._load(keys)
        before = self._entries
        self._entries, result = self.machine.apply(before, command)
        is_clearing = command[0] in CLEARING and result is True
        self._is_cleared |= is_clearing
        if self._entries is not before or is_clearing:
            self.writes.append(command)
            # A short command may copy a long value.
            copied = sum([_size(self._entries.get(key)) for key in keys])
            self.count(OVERHEAD_BYTES + max(copied, _size_in_message(command)))
        return result

    def holds(self, conditions: Sequence[Command]) -> bool:
        """Tell whether the *conditions* of a client's WATCH hold."""
        machine, check = (
            pipelines.Pipelining(self.machine),
            pipelines.pack_conditional(conditions, ()),
        )
        self._load(machine.keys(check))
        return machine.apply(self._entries, check)[1] is not None

    def conditions(self) -> list[Command]:
        """Return the conditions that all that was read is unchanged."""
        if not pipelines.knows_fingerprints(self.machine):
            return [
                pipelines.expect_value(key, text_at(self._time, entry))
                for key, entry in self._found.items()
            ]
        found = Map({key: entry for key, entry in self._found.items() if entry is not None})
        reads = [(("FINGERPRINT", *self._found), found)] if self._found else []
        if self._listed is not None:
            # All servers will visit all keys for this condition, so there is never a second one.
            pattern = "*" if len(self._patterns) > 1 else min(self._patterns)
            reads.append((("KEYS", pattern), self._listed))
        return [pipelines.expect(read, self.machine.apply(state, read)[1]) for read, state in reads]

    def _load(self, keys: Iterable[str]) -> None:
        missing = [key for key in keys if key not in self._found]
        if self._is_cleared:
            return
        for place, key in enumerate(missing):
            if key not in self._at_hand:
                self._at_hand.update(self._server.fetch(missing[place:]))
            entry = self._at_hand[key]
            self._found[key] = entry = tuple(entry) if isinstance(entry, list) else entry
            self.count(OVERHEAD_BYTES + len(key) + _size(entry))
            if entry is not None:
                self._entries = self._entries.set(key, entry)

    def _apply_to_all(self, command: Command) -> Result:
        if self._is_cleared:
            return self.machine.apply(self._entries, command)[1]
        if not pipelines.knows_fingerprints(self.machine):
            return NOT_UPGRADED
        if self._listed is None:
            keys = self._server.list_keys()
            if keys is None:
                return TOO_MANY_KEYS
            # These commands do not look at values.
            self._listed = Map(dict.fromkeys(keys, ""))
        self._patterns.add(command[1] if command[0] == "KEYS" else "*")
        entries = self._listed.mutate()
        for key in self._found:
            entries.pop(key, None)
        entries.update(self._entries)
        return self.machine.apply(entries.finish(), command)[1]


def _size(entry: Entry) -> int:
    return len(entry[0] if isinstance(entry, tuple) else entry or "")


def _size_in_message(command: Command) -> int:
    characters = characters_of(command)
    return characters if characters < OVERHEAD_BYTES // 8 else sum(map(bytes_in_message, command))
