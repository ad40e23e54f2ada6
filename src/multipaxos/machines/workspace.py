"""
The keyspace in which a Lua script runs. It records what the script reads and writes.

The recorded writes are replicated in place of the script. The recorded reads show whether the
script would still do the same on a later state. In this module, *work* is an estimate of the time
that commands take, in units of about a nanosecond.
"""

from collections.abc import Callable, Iterable, Iterator
from gc import get_referents
from math import inf
from typing import TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.syntax import capitals
from multipaxos.machines.keyed import COMMANDS, IN_SERIES, READING_MORE, KeyedMachine
from multipaxos.machines.keyspace.additions import without_limit
from multipaxos.machines.keyspace.databases import TAGS, entries_of, stored_name, tagged, untagged
from multipaxos.machines.keyspace.entries import Entries, Entry, Expiry, Span, text_at
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.keyspace.valkeys import NOT_SPARED_YET
from multipaxos.machines.keyspace.work import HELD_BYTES_MAX
from multipaxos.machines.pipelines import (
    knows_effects,
    knows_fingerprints,
)
from multipaxos.machines.state_machine import Command, FailedError, Failure, Result, State
from multipaxos.machines.texts.patterns import PATTERN_CHARACTERS_MAX
from multipaxos.machines.versions.conversions import asked_of, told_by

WRITES_MAX = 1000
"""
The largest number of writes that a script can make without any of them being merged.

If it makes more, repeated calls of the same command on the same collection are merged into a single
call before they are replicated.
"""
WRITE_WORK = 5000
"""The fixed overhead, in nanoseconds, that is added to the estimated time of every write."""
JOINED_SHARE = 8
"""When a write is merged into an earlier one, its estimated run time is divided by this number."""

AS_STORED = frozenset({"FINGERPRINT", "MEMORY"})
"""
The read commands whose result depends on the form in which a value is stored.

That form includes the exact expiry time, which a write may compute from the clock. So a script that
calls one of these commands after a write is treated as having read the clock.
"""

NOT_UPGRADED = "ERR a script cannot look at all keys until all servers are upgraded"

Changed: TypeAlias = Callable[[Entries, Entries], Iterable[str]]
"""
A function that compares two databases, and returns every key whose entry differs.

It may return some unchanged keys too. It is quick if few entries differ.
"""


class Workspace(Keyspace):
    """Runs the commands that a script calls, on a private copy of the state."""

    reads_time = False
    """Whether the script has read a time to live, or anything else that changes with time."""
    sets_expiry = False
    """Whether the script has given a key a time to live."""
    _named = 0
    """The number of commands in ``writes`` that have been examined by :meth:`keys_used`."""
    _until: float = inf
    """The earliest expiry among the keys that the script has read."""

    def __init__(self, machine: KeyedMachine, before: SizedState) -> None:
        """Start from the state in *before*, and use ``machine.time`` as the current time."""
        self._seen: set[str] = set()
        """The keys that the script has read, each with the prefix of its database."""
        super().__init__(before.state, machine.time, machine.coding, before)
        self.machine, self.before = machine, before
        self.writes: list[Command] = []
        """The commands that the script has called and that may have changed something, in order."""
        self.views: set[Command] = set()
        """The script's reads that depend on more than the value of one key, such as DBSIZE."""
        self._work: list[int | None] = []
        """The estimated nanoseconds for each command in ``writes``; None for one that failed."""
        self._is_newest = knows_effects(machine)
        """Whether the machine is of version 7 or later, so that commands need no conversion."""
        self.work_max = inf
        if self._is_newest:
            # The servers apply the writes without limits, so those of the newest version hold here.
            self.charge_max, self.held_max = inf, HELD_BYTES_MAX

    def apply(self, command: Command) -> Result:
        """Run *command*, and return its result."""
        machine, spent = self.machine, self.spent
        if not self.coding.spares_valkeys and machine.erases_valkey(self.before, [command]):
            return Failure(f"ERR {NOT_SPARED_YET}")
        if self._is_newest:
            self.held = 0
            result = machine.result_in(self, command)
        else:
            result = told_by(machine, machine.result_in(self, asked_of(machine, command)))
        if command[0] in AS_STORED and self.writes:
            self.reads_time = True
        has_failed = type(result) is Failure
        if not (machine.is_read(command) or (has_failed and self._is_invalid(command))):
            self.writes.append(command)
            self._work.append(None if has_failed else self.spent - spent + WRITE_WORK)
        return result

    def discard(self) -> None:
        """Free the changed entries in small steps, so that other threads can run meanwhile."""
        # ``_changed`` is a mutable copy of an immutables.Map, which is a trie. The first
        # get_referents() finds the trie's root, and the second finds the root's branches. Holding
        # the branches in a list lets us free them one at a time.
        branches = get_referents(*get_referents(self._changed))
        self._entries, self._changed = self._before, None
        while branches:
            branches.pop()

    def _is_invalid(self, command: Command) -> bool:
        return self.machine.refusal(asked_of(self.machine, command)) is not None

    def joined_writes(self) -> tuple[list[Command], int]:
        """
        Return the script's writes, and the estimated nanoseconds that applying them takes.

        If there are many writes, repeated commands on the same key are merged where possible.
        """
        if len(self.writes) <= WRITES_MAX:
            return self.writes, sum(filter(None, self._work))
        joined: list[tuple[list[str], int]] = []
        last_on: dict[str, list[str]] = {}
        total = 0
        for write, work in zip(self.writes, self._work, strict=True):
            is_joinable = work is not None and _is_joinable(write)
            bare, database = untagged(write)
            words = without_limit(bare)[0] if is_joinable else bare
            name = stored_name(database, write[1]) if is_joinable else ""
            if work and is_joinable and (last := last_on.get(name)) and last[0] == write[0]:
                last += words[2:]
                total += work // JOINED_SHARE
                continue
            joined.append((list(words), database))
            total += work or 0
            if is_joinable:
                last_on[name] = joined[-1][0]
            elif (keys := self.machine.keys_of_all([write])) is None or write[0] in READING_MORE:
                last_on.clear()
            else:
                for key in keys:
                    last_on.pop(key, None)
        return [tagged(tuple(words), database) for words, database in joined], total

    def keys_used(self) -> set[str]:
        """Return the keys that the script has read or written. A second call is quick."""
        for write in self.writes[self._named :]:
            self._seen.update(self.machine.keys(write))
        self._named = len(self.writes)
        return self._seen

    def has_read(self, name: str) -> bool:
        """
        Tell whether the script has read the key *name* so far. Any thread may call this.

        After :meth:`keys_used` was called, the keys that the script has written count too.
        """
        return name in self._seen

    def may_be_moved_to(self, time: int) -> bool:
        """
        Tell whether the script's reads would have had the same results at the later *time*.

        That is so if the script has read only individual keys, none of which expires by then, and
        nothing that depends on the clock, such as a time to live.
        """
        return self.time <= time < self._until and not (self.reads_time or self.views)

    def would_do_the_same(self, state: State, time: int, changed: Changed) -> bool:
        """Tell whether rerunning the script on *state* at *time* is sure to read the same data."""
        if state is self.before.state and time == self.time:
            return True
        used, then = self.keys_used(), self.before.state
        return self.may_be_moved_to(time) and not any(
            tag + key in used
            for database, tag in enumerate(TAGS)
            for key in changed(entries_of(then, database), entries_of(state, database))
        )

    def found_by(self, read: Command) -> Result:
        """Run the command *read* on the state from before the script, and return its result."""
        return self.machine.apply(self.before.state, read)[1]

    # -- what commands see -------------------------------------------------------------------------

    @override
    def entry(self, key: str) -> Entry:
        self._seen.add(TAGS[self.database] + key)
        entry: Entry = self._entries.get(key)
        if type(entry) is tuple and self.time < entry[1] < self._until:
            self._until = entry[1]
        return entry

    @override
    def stored(self, key: str) -> str | None:
        # Remember that the script has read this key. If it holds a collection, the elements need
        # not be tracked separately, because the key's own entry changes whenever an element does.
        self._seen.add(TAGS[self.database] + key)
        entry = self._entries.get(key)
        return text_at(self.time, self.entry(key)) if type(entry) is tuple else entry

    @override
    def left(self, expiry: Expiry) -> int | None:
        left = super().left(expiry)
        self.reads_time |= left is not None
        return left

    @override
    def has_reached(self, time: int) -> bool:
        self.reads_time = True
        return super().has_reached(time)

    @override
    def ending(self, span: Span) -> Expiry:
        self.sets_expiry = True
        return super().ending(span)

    @override
    def stamp(self, key: str) -> str | None:
        self.views.add(tagged(("GETSTAMP", key), self.database))
        return super().stamp(key)

    @override
    def count(self) -> int:
        self._record_view(("DBSIZE",))
        return super().count()

    @override
    def matching(self, pattern: str, part: range | None = None) -> Iterator[list[str]]:
        # Each pattern that is recorded here is matched against all keys again later, to check that
        # the script's result is still valid. That is slow. So record only the script's first
        # pattern exactly, and record any other as "*". That makes at most two checks per database.
        is_first = not any(view[0] == "KEYS" and view[1] != pattern for view in self.views)
        is_short = len(pattern) <= PATTERN_CHARACTERS_MAX
        self._record_view(("KEYS", pattern if is_first and is_short else "*"))
        return super().matching(pattern, part)

    def _record_view(self, view: Command) -> None:
        if not knows_fingerprints(self.machine):
            raise FailedError(NOT_UPGRADED)
        self.views.add(tagged(view, self.database))


def _is_joinable(write: Command) -> bool:
    """Tell whether two commands like the valid *write* equal one with the elements of both."""
    if write[0] not in IN_SERIES or not write[2:]:
        return False
    syntax = COMMANDS[write[0]].syntax
    return bool(syntax.repeated) and capitals(write[2]) not in syntax.options
