"""A batch's private copy of the state, which records what was read and written."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

from immutables import Map

from multipaxos.machines import pipelines
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.expiry import KEEPING, MILLISECOND, Entries, Entry, end_of, text_at
from multipaxos.machines.moments import NOW
from multipaxos.machines.sizes import ESCAPE_BYTES_MAX, bytes_in_message
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.strings import CLEARING
from multipaxos.machines.walks import WALKING
from multipaxos.runtime.redis.commands.script_messages import (
    DATA_BYTES_MAX,
    LISTED_CHARACTERS_MAX,
    LISTED_KEYS_MAX,
    Batch,
    Stop,
)

OVERHEAD_BYTES = 512
"""What each key that is read or written counts towards the limit beside its own size."""
FETCHED_TOGETHER = 1000
"""The most keys in one question to the server."""

LISTING = WALKING | {"DBSIZE"}
"""The commands whose results depend on which keys exist."""

TOO_MANY_KEYS = Failure(
    f"ERR a script cannot look at all keys while there are more than {LISTED_KEYS_MAX}, or they "
    f"have more than {LISTED_CHARACTERS_MAX} characters"
)
NOT_UPGRADED = Failure("ERR a script cannot look at all keys until all servers are upgraded")


class Server(Protocol):
    """The server, as its worker sees it. It holds the state on which the batch runs."""

    def fetch(self, keys: Sequence[str]) -> Mapping[str, Any]:
        """Return the entries of the first *keys*, and of at least one."""

    def list_keys(self) -> Sequence[str] | None:
        """Return all keys, or None if there are too many."""

    def begin(self, index: int) -> bool:
        """Start the timers for the task at *index*; return False if it should wait instead."""

    def stop(self, reason: Stop) -> None:
        """End the process, in a way that no script can catch."""


class Workspace:
    """
    Applies commands to the entries that they touch, which it fetches when they are first needed.

    State: the entries as they were found in the server's state, and as they are now; the keys
    changed by the current task; those whose expiry was set (*retimed*) or read (*timed*); the keys
    listed by the server, and the patterns that they were searched for; whether all keys were
    deleted; and how many bytes count towards the limit.
    """

    def __init__(self, batch: Batch, server: Server) -> None:
        """Begin with the state of *batch*, and get what it lacks from the *server*."""
        self.machine = Dictionary().of_version(batch.version).at(batch.time)
        self.bytes = 0
        self._bytes_max = DATA_BYTES_MAX
        self._server = server
        self._time = batch.time
        self._at_hand = batch.entries
        self._found: dict[str, Entry] = {}
        self._entries: Entries = Map()
        self._changed: set[str] = set()
        self._retimed: set[str] = set()
        self._timed: set[str] = set()
        self._listed: Entries | None = None
        self._patterns: set[str] = set()
        self._is_cleared = False

    @property
    def keys(self) -> list[str] | None:
        """The keys that were touched; None if any key may matter."""
        return None if self._patterns or self._is_cleared else list(self._found)

    def end_task(self, reply_bytes: int) -> None:
        """Count what the task has written and returned, and give the next its own allowance."""
        written = [_size_in_message(key, self._entries.get(key)) for key in self._changed]
        self._count(reply_bytes + sum(written))
        self._changed.clear()
        self._bytes_max = self.bytes + DATA_BYTES_MAX

    def apply(self, command: Command) -> Result:
        """Apply the valid *command*, and return its result."""
        name = command[0]
        if name in LISTING:
            return self._apply_to_all(command)
        keys = self.machine.keys(command)
        self._load(keys)
        before = self._entries
        self._entries, result = self.machine.apply(before, command)
        if self._entries is not before:
            self._changed.update(keys)
            if not _keeps_expiry(command):
                self._retimed.update(keys)
        elif name == "PTTL":
            self._timed.update(keys)
        self._is_cleared |= name in CLEARING and result is True
        return result

    def writes(self) -> list[Command]:
        """Return the commands that turn what was found into what there is now."""
        found = {} if self._is_cleared else self._found
        writes: list[Command] = [("FLUSHALL",)] if self._is_cleared else []
        for key in dict.fromkeys((*found, *self._entries)):
            before, after = found.get(key), self._entries.get(key)
            if after is not before:
                writes += self._writes_to(key, before, after)
        return sorted(writes, key=lambda write: write[0] == "TIE")  # It needs its anchor.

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

    def _writes_to(self, key: str, before: Entry, after: Entry) -> list[Command]:  # noqa: PLR0911
        old, new = text_at(self._time, before), text_at(self._time, after)
        if new is None:
            return [] if old is None else [("DEL", key)]
        if not isinstance(after, tuple):
            return [] if after == before else [("SET", key, new)]
        # A duration counts from its link, which is a little later than the batch's time. A script
        # that writes back the time to live that it read would prolong a hot key without end.
        drift = abs(after[1] - (end_of(before) or 0))
        is_written_back = key in self._timed and new != old and drift < MILLISECOND
        if key not in self._retimed or is_written_back:
            return [] if new == old else [("SET", key, new, "KEEPTTL")]
        span = -((self._time - after[1]) // MILLISECOND)
        match after:
            case (_, _, int(moment)):
                return [("SET", key, new, "PXAT", str(moment), NOW, str(moment - span))]
            case (_, _, str(anchor)):
                return [("SET", key, new, "PX", "1"), ("TIE", key, anchor, new)]
            case _ if new == old:
                return [("PEXPIRE", key, str(span))]
            case _:
                return [("SET", key, new, "PX", str(span))]

    def _count(self, size: int) -> None:
        self.bytes += size
        if self.bytes > self._bytes_max:
            self._server.stop(Stop.DATA)

    def _load(self, keys: Iterable[str]) -> None:
        if self._is_cleared:
            return
        missing = [key for key in keys if key not in self._found]
        for place, key in enumerate(missing):
            if key not in self._at_hand:
                self._at_hand.update(self._server.fetch(missing[place : place + FETCHED_TOGETHER]))
            entry = self._at_hand[key]
            self._found[key] = entry = tuple(entry) if isinstance(entry, list) else entry
            self._count(_size_in_message(key, entry))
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


def _keeps_expiry(command: Command) -> bool:
    return command[0] in KEEPING or (
        command[0] == "SET" and "KEEPTTL" in map(str.upper, command[3:])
    )


def _size_in_message(key: str, entry: Entry) -> int:
    both = key + (text_at(0, entry) or "")
    # The overhead covers the escapes of a short text.
    is_short = ESCAPE_BYTES_MAX * len(both) < OVERHEAD_BYTES
    return OVERHEAD_BYTES + (len(both) if is_short else bytes_in_message(both))
