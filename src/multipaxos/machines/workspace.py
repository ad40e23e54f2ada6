"""
The keyspace of scripts, which turns them into a transaction.

That transaction repeats the scripts' writes, on condition that all that they read is unchanged. So
its commands have the results that the scripts saw, and mean what they mean anywhere else.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import filterfalse, takewhile
from typing import Any, NamedTuple, Protocol

from immutables import Map
from typing_extensions import override

from multipaxos.machines.commands.publishing import is_message
from multipaxos.machines.execution import is_bounded
from multipaxos.machines.json_values import freeze
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.entries import (
    Entries,
    Entry,
    Expiry,
    Span,
    by_key,
    expiry_of,
    stamp_of,
    text_at,
)
from multipaxos.machines.keyspace.keyspace import Keyspace, Spared
from multipaxos.machines.keyspace.pages import HIDDEN, STRING, Page, size_of_page
from multipaxos.machines.keyspace.quota import Tally
from multipaxos.machines.keyspace.revocation import survivors
from multipaxos.machines.pipelines import AT, expect, expect_value, knows_fingerprints
from multipaxos.machines.state_machine import Command, FailedError, Result
from multipaxos.machines.texts.patterns import PATTERN_CHARACTERS_MAX
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX, bytes_in_message
from multipaxos.machines.versions.conversions import asked_of, told_by

OVERHEAD_BYTES = 512
"""What each key that is read, and each write, counts beside its own size."""
WORK_PER_BYTE = 6
"""The work of a write counts too, because all servers repeat it."""
FETCHED_TOGETHER = 1000
PUSHES = ("LPUSH", "RPUSH")
JOINED_CHARACTERS = 1024
"""Pushes in a row are joined up to this length. That costs the servers little more than one."""

NOT_UPGRADED = "ERR a script cannot look at all keys until all servers are upgraded"


class Source(Protocol):
    """Holds the state on which scripts run."""

    def fetch(self, keys: Sequence[str]) -> Mapping[str, Any]:
        """Return the entries of the first *keys*, and of at least one."""

    def list_keys(self, *, are_held: bool) -> Sequence[str]:
        """Return what :func:`keys_in` does."""

    def count(self, size: int) -> None:
        """Count *size* bytes towards the limit on what a script reads and writes."""


class Effects(NamedTuple):
    """
    What scripts did: their replies are true if the *writes* are applied under the *conditions*.

    *keys* are those that they touched, or None if any may matter. If they depend on the time
    (*reads_time*), that must not have been older than their requests. If they also set an expiry
    (*counts_from_time*), a link must have shown this, or a key could expire early.
    """

    conditions: list[Command]
    writes: list[Command]
    keys: list[str] | None
    reads_time: bool
    counts_from_time: bool

    def needs_link(self, *, has_lease: bool) -> bool:
        """Tell whether a link must show that the time was current; a master's lease may do."""
        return self.counts_from_time or (self.reads_time and not has_lease)


def keys_in(tally: Tally, time: int, *, are_held: bool) -> list[str]:
    """Return the keys that exist at *time*, or only those that decide what FLUSHDB leaves."""
    entries = by_key(tally.state)
    if not are_held:
        return [key for key, entry in entries.items() if text_at(time, entry) is not None]
    held = [key for key, _ in survivors(time, entries, tally.notable)]
    return [*held, *(one for key in held for one in expiry_of(entries[key]) if type(one) is str)]


def is_unchanged(keys: Iterable[str] | None, before: Entries, now: Entries, time: int) -> bool:
    """Tell whether the *keys* of scripts that only read are the same *now*, and not expired."""
    return keys is not None and all(
        (entry := now.get(key)) == before.get(key) and text_at(time, entry) is text_at(0, entry)
        for key in keys
    )


class Workspace(Keyspace):
    """
    Fetches each entry when it is first needed, and records what was read and written.

    State, beside that of a keyspace: the entries as they were *found*; further *reads* with their
    results; the keys that were *listed*, and the patterns that they were searched for; the *writes*
    by number, each with its work; and for each key, the write that a later one makes needless.
    The *pages* of collections are kept apart: a head that is unchanged vouches for its pages.
    """

    def __init__(
        self, machine: KeyedMachine, source: Source, at_hand: dict[str, Any], key_count: int
    ) -> None:
        """Run *machine* on a state with *key_count* keys, some of whose entries are *at_hand*."""
        super().__init__(Map(), machine.time, machine.coding)
        self.machine = machine
        self._source, self._at_hand, self._key_count = source, at_hand, key_count
        self._found: dict[str, Entry] = {}
        self._pages: dict[str, Page | None] = {}
        self._found_ends: set[tuple[int | str, ...]] = set()
        self._reads: dict[Command, Result] = {}
        self._listed: Sequence[str] = ()
        self._patterns: set[str] = set()
        self._writes: dict[int, tuple[Command, int]] = {}
        self._replaceable: dict[str, int] = {}
        self._stores = self._counted = self._endings = 0
        self._is_cleared = self._reads_time = False

    def apply(self, command: Command) -> Result:
        """Run *command*, and return its result."""
        return told_by(self.machine, self._apply(asked_of(self.machine, command)))

    def _apply(self, command: Command) -> Result:
        keys = self.machine.keys(command)
        self._load(keys)
        stores, endings, work = self._stores, self._endings, self.spent
        key = keys[0] if len(keys) == 1 else None
        before = None if key is None else self._entries.get(key)
        result = self.machine.result_in(self, command)
        self._stores += is_message(self.machine, command)
        if self._stores == stores:
            return result
        after, work = None if key is None else self._entries.get(key), self.spent - work
        is_string = key is not None and self.kind(key) == STRING
        if key is None or not is_string or self._endings > endings or _rest(after) != _rest(before):
            self._replaceable.clear()
        else:
            # Only the value has changed. One write is enough for a loop, or for a hot key.
            if self._writes.pop(self._replaceable.get(key, 0), None):
                command, work = ("SET", key, text_at(0, after) or "", "KEEPTTL"), 0
            self._replaceable[key] = self._stores
        self._writes[self._stores] = self._joined(command), work
        return result

    def _joined(self, command: Command) -> Command:
        """Return *command*. If it continues the last write's push, it replaces that write."""
        if command[0] in PUSHES and self._writes:
            last, _ = next(reversed(self._writes.values()))
            joined = (*last, *command[2:])
            if last[:2] == command[:2] and len(" ".join(joined)) <= JOINED_CHARACTERS:
                self._writes.popitem()
                return joined
        return command

    def count_writes(self) -> None:
        """Count the writes since the last call towards the limit."""
        for number in takewhile(self._counted.__lt__, reversed(self._writes)):
            command, work = self._writes[number]
            self._source.count(_size_of("".join(command)) + work // WORK_PER_BYTE)
        self._counted = self._stores

    def effects(self) -> Effects:
        """Return what the commands so far have done, and what that depends on."""
        counts_from_time = self._reads_time and self._endings > 0
        conditions = self._conditions()
        if counts_from_time and is_bounded(self.machine):
            # Counted from the link, a time to live that is written back would grow each time.
            conditions.append((AT, str(self.time)))
        is_all = self._patterns or self._is_cleared or self._reads
        # They are proposed like a client's commands.
        conditions = [told_by(self.machine, condition) for condition in conditions]
        writes = [told_by(self.machine, command) for command, _ in self._writes.values()]
        keys = None if is_all else list(self._found)
        return Effects(conditions, writes, keys, self._reads_time, counts_from_time)

    def _conditions(self) -> list[Command]:
        if not knows_fingerprints(self.machine):
            return [expect_value(key, text_at(self.time, one)) for key, one in self._found.items()]
        found = Map({key: entry for key, entry in self._found.items() if entry is not None})
        reads = [(("FINGERPRINT", *sorted(self._found)), found)] if self._found else []
        if self._patterns:
            # All servers will visit all keys for this condition, so there is never a second one.
            pattern = "*" if len(self._patterns) > 1 else min(self._patterns)
            reads.append((("KEYS", pattern), Map(dict.fromkeys(self._listed, ""))))
        results = {read: self.machine.apply(state, read)[1] for read, state in reads}
        return [expect(read, result) for read, result in (self._reads | results).items()]

    # -- what commands see -------------------------------------------------------------------------

    @override
    def entry(self, key: str) -> Entry:
        if key not in self._found:
            self._load((key,))
        entry: Entry = self._entries.get(key)
        return entry

    @override
    def stored(self, key: str) -> str | None:
        return text_at(self.time, self.entry(key))

    @override
    def page(self, key: str) -> Any:
        if key not in self._pages:
            entry = freeze(self._source.fetch([key])[key])
            self._pages[key] = entry and entry[0]
            self._source.count(size_of_page(entry[0]) if entry else 0)
        return self._pages[key]

    @override
    def put_page(self, key: str, page: Page | None) -> None:
        if self.journal is not None:
            old = self._pages.get(key)
            self.journal.append((key, None if old is None else (old, HIDDEN)))
        self._pages[key] = page

    @override
    def _put_new_pages(self, pages: dict[str, Page]) -> None:
        for key, page in pages.items():
            self.put_page(key, page)

    @override
    def left(self, expiry: Expiry) -> int | None:
        left = super().left(expiry)
        # An expiry that the scripts have set is as far away at any time.
        self._reads_time |= left is not None and expiry[:1] in self._found_ends
        return left

    @override
    def stamp(self, key: str) -> str | None:
        stamp, found = super().stamp(key), self._found[key]
        self._reads["GETSTAMP", key] = (
            None if text_at(self.time, found) is None else stamp_of(found)
        )
        return stamp

    @override
    def count(self) -> int:
        self._look_at_all()
        self._reads["DBSIZE",] = self._key_count
        unseen = self._key_count - sum(entry is not None for entry in self._found.values())
        return super().count() + (0 if self._is_cleared else unseen)

    @override
    def matching(self, pattern: str, part: range | None = None) -> Iterator[list[str]]:
        self._look_at_all()
        if not (self._patterns or self._is_cleared):
            self._listed = self._source.list_keys(are_held=False)
        if not self._is_cleared:
            self._patterns.add(pattern if len(pattern) <= PATTERN_CHARACTERS_MAX else "*")
        unseen = () if self._is_cleared else (key for key in self._listed if key not in self._found)
        entries = self._all().update(dict.fromkeys(unseen, ""))
        return Keyspace(entries, self.time, self.coding).matching(pattern, part)

    @override
    def ending(self, span: Span) -> Expiry:
        self._endings += 1
        return super().ending(span)

    @override
    def clear(self, spared: Spared = survivors) -> None:
        self._load(() if self._is_cleared else self._source.list_keys(are_held=True))
        super().clear(spared)
        self._is_cleared, self._stores = True, self._stores + 1

    @override
    def _store(self, key: str, entry: Entry, *, frees: bool = True) -> None:
        self._stores += entry is not None or key in self._entries
        super()._store(key, entry, frees=False)  # All pages here are dropped anyway.

    def _look_at_all(self) -> None:
        if not knows_fingerprints(self.machine):
            raise FailedError(NOT_UPGRADED)

    def _load(self, keys: Iterable[str]) -> None:
        missing = [*filterfalse(self._found.__contains__, dict.fromkeys(keys))]
        for place, key in enumerate(missing):
            if key not in self._at_hand:
                self._at_hand.update(self._source.fetch(missing[place : place + FETCHED_TOGETHER]))
            self._found[key] = entry = freeze(self._at_hand[key])
            self._found_ends.add(expiry_of(entry)[:1])
            self._source.count(_size_of(key + (text_at(0, entry) or "")))
            if entry is not None and not self._is_cleared:
                self._entries = self._all().set(key, entry)


def _rest(entry: Entry) -> tuple[object, ...]:
    """Return all of *entry* but its value."""
    return entry[1:] if type(entry) is tuple else ()


def _size_of(text: str) -> int:
    # The overhead covers the escapes of a short text.
    is_short = ESCAPE_BYTES_MAX * len(text) < OVERHEAD_BYTES
    return OVERHEAD_BYTES + (len(text) if is_short else bytes_in_message(text))
