"""
Stores a state's keys and values in SQLite, as a log of *blocks*: JSON objects with many entries.

From time to time the SQLite storage writes a *checkpoint*, which appends the changed entries to the
log as new blocks. A block is *live* as long as it is needed to load the state.

A block is never modified. A table with one row per key would touch one of SQLite's pages for each
changed key, and write about thirty times as many bytes.

Superseded values are garbage. When garbage may fill half the log, the log is compacted: all entries
are appended again, some with each checkpoint, and the older blocks are deleted (Rosenblum and
Ousterhout, The Design and Implementation of a Log-Structured File System, 1992; copying garbage
collectors work the same way).
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeAlias

import msgspec
from immutables import Map

from multipaxos.chain.links import Link, Updates
from multipaxos.machines.json_values import each_value, freeze, is_same, thaw
from multipaxos.machines.keyspace.flat import StateBuilder, entry_count, flat
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.state_machine import State, StateMachine
from multipaxos.runtime.codec import decode
from multipaxos.runtime.codec.text import as_json
from multipaxos.runtime.storage.link_rows import seal, texts_in
from multipaxos.system.garbage import no_garbage_collection

BLOCK_BYTES = 64 * 1024
"""The target size of a block, in bytes. A block that has reached it gets no further entries."""
GARBAGE_BYTES_MIN = 1024 * 1024
"""The minimum number of bytes of superseded values that makes it worth compacting the log."""
DELETED_TOGETHER = 16
"""The most blocks that one save deletes, which keeps saves short."""
STEP_BYTES = 512 * 1024
"""The number of bytes that a checkpoint writes before it yields to let other work run."""

ENTRIES_FEW = 10_000
"""
The number of entries that may be processed in one go, without yielding to other work.

Processing this many takes a few milliseconds.
"""

ABSENT: Any = object()

_Item: TypeAlias = tuple[str, State]
"""A key and its value. The value is ABSENT if the key was deleted."""


class _Block(msgspec.Struct, forbid_unknown_fields=True):
    """
    One block, as in ``{"set":{"key":"value"},"gone":["deleted key"]}``.

    If several blocks mention the same key, the latest block wins.
    """

    set: dict[str, Any]
    gone: list[str]


_decoder = msgspec.json.Decoder(_Block)


class Blocks:
    """The log of blocks in the database, and the keys and values that result from reading it."""

    def __init__(self) -> None:
        """Start with an empty log."""
        self.entries: Map[str, State] = Map()
        """The entries as of the newest checkpoint."""
        self.since = 0
        """The number of the first live block. Earlier ones are garbage."""
        self.until = 0
        """The number that the next block will get."""
        self._oldest = 0
        """The number of the oldest block that has not been deleted yet."""
        self._bytes = 0
        """The total size of the live blocks, in bytes."""
        self._bytes_alive = 0
        """An estimate of how many bytes in the live blocks have not been superseded."""
        self._left: Iterator[str] | None = None
        """The keys that the compaction still has to copy; None if no compaction is in progress."""
        self._began_at = 0
        """The number of the first block that the current compaction has written."""
        self._bytes_before = 0
        """The total size in bytes that the live blocks had when the current compaction began."""
        self.changed_bytes: int | None = 0
        """How many bytes of changes the last checkpoint wrote; None if it has not finished."""

    def load(self, database: sqlite3.Connection, since: int, until: int) -> None:
        """Read the blocks in ``range(since, until)``. Raises DamagedError."""
        self.since, self.until = since, until
        (oldest,) = database.execute("SELECT min(number) FROM blocks").fetchone()
        self._oldest = since if oldest is None else oldest
        entries = StateBuilder()
        count = 0
        missing = "entries of the state are missing"
        with no_garbage_collection():
            for text in texts_in(database, "block", range(since, until), missing):
                self._bytes += len(text)
                count += read_block(text, entries)
            self.entries = entries.finish()
        self._bytes_alive = self._bytes * entry_count(self.entries) // max(1, count)

    def bring_to(
        self, database: sqlite3.Connection, now: Map[str, State], keys: Iterable[str] | None
    ) -> Iterator[None]:
        """
        Write a checkpoint: append blocks until the log matches *now*, which is the new state.

        This generator yields wherever the work may pause. Do not call :meth:`sweep` before it has
        ended.

        *keys* lists the keys whose values may have changed since the last checkpoint. If *keys* is
        None, all entries are compared.
        """
        then, self.entries = self.entries, now
        if self.changed_bytes is None or is_mostly_gone(then, now):
            # Write all entries afresh. Either the last checkpoint was abandoned halfway, or so few
            # entries remain that this is quicker than recording the deletions.
            then, keys, self._left = Map(), None, None
            self.since, self._bytes, self._bytes_alive = self.until, 0, 0
        self.changed_bytes = None
        items = yield from _differing(flat(then), flat(now), keys)
        appended = count = 0
        while True:
            size, more = self._append(database, items, STEP_BYTES)
            appended, count = appended + size, count + more
            if size < STEP_BYTES:
                break
            yield
        # Estimate how much the state has grown, from the fraction of the written keys that are new.
        # The other keys only replace older values.
        self._bytes_alive += (
            appended * max(0, entry_count(now) - entry_count(then)) // max(1, count)
        )
        yield from self._tidy(database, 2 * appended + BLOCK_BYTES)
        self.changed_bytes = appended

    def _tidy(self, database: sqlite3.Connection, bytes_max: int) -> Iterator[None]:
        """Copy about *bytes_max* bytes of live entries, if compaction is due or in progress."""
        if self._left is None:
            if self._bytes <= 2 * self._bytes_alive + GARBAGE_BYTES_MIN:
                return
            self._left = iter(flat(self.entries))
            self._began_at, self._bytes_before = self.until, self._bytes
        now = flat(self.entries)
        left = ((key, value) for key in self._left if (value := now.get(key, ABSENT)) is not ABSENT)
        while True:
            step = min(bytes_max, STEP_BYTES)
            appended, _ = self._append(database, left, step)
            if appended < step:
                break
            bytes_max -= appended
            if bytes_max <= 0:
                return
            yield
        # Every entry has been appended since compaction began, so the older blocks are dead.
        self._left = None
        self.since = self._began_at
        self._bytes -= self._bytes_before
        self._bytes_alive = self._bytes

    def sweep(self, database: sqlite3.Connection) -> None:
        """Delete some of the blocks that are no longer live."""
        if self._oldest < self.since:
            self._oldest = min(self._oldest + DELETED_TOGETHER, self.since)
            database.execute("DELETE FROM blocks WHERE number < ?", (self._oldest,))

    def _append(
        self, database: sqlite3.Connection, items: Iterator[_Item], bytes_max: int
    ) -> tuple[int, int]:
        """
        Append *items* as blocks, until they run out or *bytes_max* bytes have been written.

        Return the number of bytes and the number of items that were written.
        """
        appended = count = 0
        while appended < bytes_max:
            block = _compose(items)
            if not block.set and not block.gone:
                break
            text = as_json(block)
            row = (self.until, text, seal(("block", self.until), text))
            # Use OR REPLACE, since a crash during a checkpoint may have left a row of this number.
            database.execute("INSERT OR REPLACE INTO blocks VALUES (?, ?, ?)", row)
            self.until += 1
            appended += len(text)
            count += len(block.set) + len(block.gone)
        self._bytes += appended
        return appended, count


def entries_of(machine: StateMachine, state: State) -> Map[str, State] | None:
    """Return the keys and values of *state*; None if the state machine has no keys."""
    return state if machine.is_keyed and isinstance(state, Map) else None


def is_mostly_gone(then: State, now: State) -> bool:
    """
    Tell whether a large state has lost most of its entries, for example through FLUSHDB.

    *then* is the old state, and *now* is the new one. If the answer is yes, a storage must drop its
    reference to the old state at once, so that the server can free the entries a few at a time. If
    the storage held the last reference, dropping it would free them all in one long pause.
    """
    return (count := entry_count(then)) > ENTRIES_FEW and count > 2 * entry_count(now) + ENTRIES_FEW


def blocks_of(entries: Map[str, State]) -> Iterator[bytes]:
    """Yield the texts of blocks that hold all *entries*."""
    items = iter(flat(entries).items())
    while (block := _compose(items)).set:
        yield as_json(block)


def read_block(text: bytes, entries: StateBuilder) -> int:
    """Apply the block in *text* to *entries*; return how many keys it names."""
    block = decode(text, _decoder)
    entries.update(each_value(freeze, block.set))
    entries.remove(block.gone)
    return len(block.set) + len(block.gone)


def keys_named(
    links: Sequence[Link], machine: StateMachine, *, at_most: int
) -> tuple[str, ...] | None:
    """
    Return the distinct keys used by the requests in *links* (entries of the replicated log).

    Return None if the state machine cannot tell the keys. Also return None if there are more than
    *at_most* requests, because it is then cheaper for the caller to compare the whole state.
    """
    updates = [link.updates for link in links if isinstance(link, Updates)]
    if sum(map(len, updates)) > at_most:
        return None
    return machine.keys_of_all(update.command for some in updates for update in some)


def _compose(items: Iterator[_Item]) -> _Block:
    """Return a block with the next *items*."""
    entries: dict[str, Any] = {}
    gone: list[str] = []
    size = 0
    for key, value in items:
        if value is ABSENT:
            gone.append(key)
        elif type(value) is str:
            entries[key] = value
            size += len(value)
        else:
            text = as_json(thaw(value))
            entries[key] = msgspec.Raw(text)
            size += len(text)
        size += len(key)
        if size >= BLOCK_BYTES:
            break
    return _Block(set=entries, gone=gone)


def _differing(
    then: Mapping[str, State], now: Mapping[str, State], keys: Iterable[str] | None
) -> Steps[Iterator[_Item]]:
    """
    Return the entries that differ between two states: *then* is the old one, *now* the new one.

    If *keys* is given, only those keys are compared, unless the sizes of the two states show that
    other keys changed too. This generator yields periodically, so that other work can run.
    """
    if keys is not None:
        changed, grown = [], 0
        for count, key in enumerate(keys, 1):
            if count % ENTRIES_FEW == 0:
                yield
            before, after = then.get(key, ABSENT), now.get(key, ABSENT)
            if before is not after:
                changed.append((key, after))
                grown += (before is ABSENT) - (after is ABSENT)
        if len(then) + grown == len(now):
            return iter(changed)
    return _all_differing(then, now) if then else iter(now.items())


def _all_differing(then: Mapping[str, State], now: Mapping[str, State]) -> Iterator[_Item]:
    added = 0
    for key, after in now.items():
        before = then.get(key, ABSENT)
        if before is not after and not is_same(before, after):
            added += before is ABSENT
            yield key, after
    if len(then) + added > len(now):
        yield from ((key, ABSENT) for key in then if key not in now)
