"""
The keyspace in which a Lua script runs. It records what the script reads and writes.

The recorded writes are replicated in place of the script. The recorded reads show whether the
script would still do the same on a later state.
"""

from collections.abc import Callable, Iterable, Iterator
from gc import get_referents
from math import inf
from typing import TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.command_parser import ascii_upper
from multipaxos.machines.keyed_machine import (
    BATCHABLE_COMMANDS,
    COMMANDS,
    INDIRECT_READ_COMMANDS,
    KeyedMachine,
)
from multipaxos.machines.keyspace.cost import COMMAND_MEMORY_BYTES_MAX
from multipaxos.machines.keyspace.databases import (
    DATABASE_PREFIXES,
    append_database,
    database_entries,
    qualify_key,
    split_database,
)
from multipaxos.machines.keyspace.entries import Entries, Entry, Expiry, TimeToLive, value_at_time
from multipaxos.machines.keyspace.injected_arguments import split_size_limit
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.maps import root_nodes
from multipaxos.machines.packed_text import StoredText
from multipaxos.machines.state_machine import Command, Failure, Result, State
from multipaxos.machines.texts.patterns import PATTERN_CHARACTERS_MAX

UNMERGED_WRITES_MAX = 1000
"""
The largest number of writes that a script can make without any of them being merged.

If it makes more, repeated calls of the same command on the same collection are merged into a single
call before they are replicated.
"""
WRITE_COST = 5000
"""The fixed overhead, in nanoseconds, that is added to the estimated time of every write."""
MERGED_COST_DIVISOR = 8
"""When a write is merged into an earlier one, its estimated run time is divided by this number."""

STORAGE_DEPENDENT_READS = frozenset({"FINGERPRINT", "MEMORY"})  # Our FINGERPRINT hashes a value.
"""
The read commands whose result depends on the form in which a value is stored.

That form includes the exact expiry time, which a write may compute from the clock. So a script that
calls one of these commands after a write is treated as having read the clock.
"""


FindChangedKeys: TypeAlias = Callable[[Entries, Entries], Iterable[str]]
"""
A function that compares two databases, and returns every key whose entry differs.

It may return some unchanged keys too. It is quick if few entries differ.
"""


class ScriptKeyspace(Keyspace):
    """Runs the commands that a script calls, on a private copy of the state."""

    reads_time = False
    """Whether the script has read a time to live, or anything else that changes with time."""
    sets_expiry = False
    """Whether the script has given a key a time to live."""
    _examined_write_count = 0
    """The number of commands in ``writes`` that have been examined by :meth:`keys_used`."""
    _earliest_expiry: float = inf
    """The earliest expiry among the keys that the script has read."""

    def __init__(self, machine: KeyedMachine, before: SizedState) -> None:
        """Start from the state in *before*, and use ``machine.time`` as the current time."""
        self._read_keys: set[str] = set()
        """The keys that the script has read, each with the prefix of its database."""
        super().__init__(before.state, machine.time, machine.features, before)
        self.machine = machine
        self.before = before
        self.writes: list[Command] = []
        """The commands that the script has called and that may have changed something, in order."""
        self.predicate_reads: set[Command] = set()
        """The script's reads that depend on more than the value of one key, such as DBSIZE."""
        self._write_costs: list[int | None] = []
        """The estimated nanoseconds for each command in ``writes``; None for one that failed."""
        # The servers apply the writes without limits, so only the limit on memory holds here.
        self.cost_max = inf
        self.command_cost_max = inf
        self.memory_bytes_max = COMMAND_MEMORY_BYTES_MAX

    def apply(self, command: Command) -> Result:
        """Run *command*, and return its result."""
        machine = self.machine
        cost_before = self.total_cost
        self.memory_bytes = 0
        result = machine.run_command(self, command)
        if command[0] in STORAGE_DEPENDENT_READS and self.writes:
            self.reads_time = True
        has_failed = type(result) is Failure
        if not (machine.is_read(command) or (has_failed and self._is_invalid(command))):
            self.writes.append(command)
            cost = None if has_failed else self.total_cost - cost_before + WRITE_COST
            self._write_costs.append(cost)
        return result

    def discard(self) -> None:
        """Free the changed entries in small steps, so that other threads can run meanwhile."""
        # ``_mutable_entries`` is a mutable copy of a Map, which is a tree. Holding the root's
        # branches in a list lets us free them one at a time.
        branches = get_referents(*root_nodes(self._mutable_entries))
        self._entries = self._original_entries
        self._mutable_entries = None
        while branches:
            branches.pop()

    def _is_invalid(self, command: Command) -> bool:
        return self.machine.refusal(command) is not None

    def merged_writes(self) -> tuple[list[Command], int]:
        """
        Return the script's writes, and the estimated nanoseconds that applying them takes.

        If there are many writes, repeated commands on the same key are merged where possible.
        """
        if len(self.writes) <= UNMERGED_WRITES_MAX:
            return self.writes, sum(filter(None, self._write_costs))
        merged: list[tuple[list[str], int]] = []
        last_write_by_key: dict[str, list[str]] = {}
        total = 0
        for write, cost in zip(self.writes, self._write_costs, strict=True):
            is_mergeable = cost is not None and _is_mergeable(write)
            stripped, database = split_database(write)
            # A server may have appended the database and a limit on value sizes to the command.
            arguments = split_size_limit(stripped)[0] if is_mergeable else stripped
            qualified_key = qualify_key(database, write[1]) if is_mergeable else ""
            previous = last_write_by_key.get(qualified_key)
            if cost and is_mergeable and previous and previous[0] == write[0]:
                previous += arguments[2:]  # Everything after the command's name and key.
                total += cost // MERGED_COST_DIVISOR
                continue
            merged.append((list(arguments), database))
            total += cost or 0
            if is_mergeable:
                last_write_by_key[qualified_key] = merged[-1][0]
                continue
            # No later write may be moved ahead of a command that uses the same key. An indirect
            # read, as in SORT, may use keys that the command does not name.
            keys = self.machine.keys_of_all([write])
            if keys is None or write[0] in INDIRECT_READ_COMMANDS:
                last_write_by_key.clear()
            else:
                for key in keys:
                    last_write_by_key.pop(key, None)
        writes = [append_database(tuple(arguments), database) for arguments, database in merged]
        return writes, total

    def keys_used(self) -> set[str]:
        """Return the keys that the script has read or written. A second call is quick."""
        for write in self.writes[self._examined_write_count :]:
            self._read_keys.update(self.machine.keys(write))
        self._examined_write_count = len(self.writes)
        return self._read_keys

    def has_read(self, qualified_key: str) -> bool:
        """
        Return whether the script has read *qualified_key* so far. Any thread may call this.

        After :meth:`keys_used` was called, the keys that the script has written count too.
        """
        return qualified_key in self._read_keys

    def is_valid_at(self, time: int) -> bool:
        """
        Return whether the script's reads would have had the same results at the later *time*.

        That is so if the script has read only individual keys, none of which expires by then, and
        nothing that depends on the clock, such as a time to live.
        """
        is_before_expiry = self.time <= time < self._earliest_expiry
        return is_before_expiry and not self.reads_time and not self.predicate_reads

    def has_same_reads(self, state: State, time: int, find_changed_keys: FindChangedKeys) -> bool:
        """Return whether a rerun on *state* at *time* is sure to read the same data."""
        if state is self.before.state and time == self.time:
            return True
        used = self.keys_used()
        old_state = self.before.state
        return self.is_valid_at(time) and not any(
            prefix + key in used
            for database, prefix in enumerate(DATABASE_PREFIXES)
            for key in find_changed_keys(
                database_entries(old_state, database), database_entries(state, database)
            )
        )

    # -- overrides that record what commands read --------------------------------------------------

    @override
    def entry(self, key: str) -> Entry:
        self._read_keys.add(DATABASE_PREFIXES[self.database] + key)
        entry: Entry = self._entries.get(key)
        # The entry of a key with a TTL is a tuple, with the expiry time at index 1.
        if type(entry) is tuple and self.time < entry[1] < self._earliest_expiry:
            self._earliest_expiry = entry[1]
        return entry

    @override
    def raw_value(self, key: str) -> StoredText | None:
        # Remember that the script has read this key. If it holds a collection, the elements need
        # not be tracked separately, because the key's own entry changes whenever an element does.
        self._read_keys.add(DATABASE_PREFIXES[self.database] + key)
        entry = self._entries.get(key)
        return value_at_time(self.time, self.entry(key)) if type(entry) is tuple else entry

    @override
    def time_until(self, expiry: Expiry) -> int | None:
        remaining = super().time_until(expiry)
        self.reads_time |= remaining is not None
        return remaining

    @override
    def has_reached(self, time: int) -> bool:
        self.reads_time = True
        return super().has_reached(time)

    @override
    def expiry_after(self, ttl: TimeToLive) -> Expiry:
        self.sets_expiry = True
        return super().expiry_after(ttl)

    @override
    def stamp(self, key: str) -> str | None:
        """Return the random id that *key* keeps until its next write, and record the read."""
        self.predicate_reads.add(append_database(("GETSTAMP", key), self.database))
        return super().stamp(key)

    @override
    def count(self) -> int:
        self._record_predicate_read(("DBSIZE",))
        return super().count()

    @override
    def matching_keys(
        self, pattern: str, checksum_range: range | None = None
    ) -> Iterator[list[str]]:
        # Each pattern that is recorded here is matched against all keys again later, to check that
        # the script's result is still valid. That is slow. So record only the script's first
        # pattern exactly, and record any other as "*". That makes at most two checks per database.
        is_first = not any(
            read[0] == "KEYS" and read[1] != pattern for read in self.predicate_reads
        )
        is_short = len(pattern) <= PATTERN_CHARACTERS_MAX
        self._record_predicate_read(("KEYS", pattern if is_first and is_short else "*"))
        return super().matching_keys(pattern, checksum_range)

    def _record_predicate_read(self, read: Command) -> None:
        self.predicate_reads.add(append_database(read, self.database))


def _is_mergeable(write: Command) -> bool:
    """Return whether the valid *write* can absorb the elements of a second call on its key."""
    if write[0] not in BATCHABLE_COMMANDS or not write[2:]:
        return False
    syntax = COMMANDS[write[0]].syntax
    return bool(syntax.repeated) and ascii_upper(write[2]) not in syntax.options
