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

from multipaxos.chain.links import Link, Updates
from multipaxos.machines.json_values import freeze, is_same, map_values, to_json_value
from multipaxos.machines.keyspace.flat_view import StateBuilder, entry_count, flatten_databases
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.loader import is_built_in_kind
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import State, StateMachine
from multipaxos.runtime.codec import decode
from multipaxos.runtime.codec.chunked_json import to_json
from multipaxos.runtime.storage.link_rows import read_rows, row_checksum
from multipaxos.system.gc_suspension import no_garbage_collection

BLOCK_BYTES = 64 * 1024
"""The target size of a block, in bytes. A block that has reached it gets no further entries."""
GARBAGE_BYTES_MIN = 1024 * 1024
"""The minimum number of bytes of superseded values that makes it worth compacting the log."""
DELETE_BATCH_SIZE = 16
"""The most blocks that one save deletes, which keeps saves short."""
STEP_BYTES = 512 * 1024
"""The number of bytes that a checkpoint writes before it yields to let other work run."""

ENTRIES_PER_STEP = 10_000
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


class BlockLog:
    """The log of blocks in the database, and the keys and values that result from reading it."""

    def __init__(self) -> None:
        self.entries: Map[str, State] = Map()
        """The entries as of the newest checkpoint."""
        self.first_live = 0
        """The number of the first live block. Earlier ones are garbage."""
        self.next_number = 0
        """The number that the next block will get."""
        self._oldest = 0
        """The number of the oldest block that has not been deleted yet."""
        self._total_bytes = 0
        """The total size of the live blocks, in bytes."""
        self._current_bytes = 0
        """An estimate of how many bytes in the live blocks have not been superseded."""
        self._keys_to_compact: Iterator[str] | None = None
        """The keys that the compaction still has to copy; None if no compaction is in progress."""
        self._compaction_first_block = 0
        """The number of the first block that the current compaction has written."""
        self._bytes_before_compaction = 0
        """The total size in bytes that the live blocks had when the current compaction began."""
        self.changed_bytes: int | None = 0
        """How many bytes of changes the last checkpoint wrote; None if it has not finished."""

    def load(
        self, database: sqlite3.Connection, first_live: int, next_number: int, machine_kind: str
    ) -> None:
        """Read the blocks in ``range(first_live, next_number)``. Raises CorruptStateError."""
        self.first_live = first_live
        self.next_number = next_number
        (oldest,) = database.execute("SELECT min(number) FROM blocks").fetchone()
        self._oldest = first_live if oldest is None else oldest
        entries = StateBuilder(packs=is_built_in_kind(machine_kind))
        count = 0
        error_if_missing = "entries of the state are missing"
        numbers = range(first_live, next_number)
        with no_garbage_collection():
            for encoded in read_rows(database, "block", numbers, error_if_missing):
                self._total_bytes += len(encoded)
                count += read_block(encoded, entries)
            self.entries = entries.finish()
        self._current_bytes = self._total_bytes * entry_count(self.entries) // max(1, count)

    def write_checkpoint(
        self, database: sqlite3.Connection, new: Map[str, State], keys: Iterable[str] | None
    ) -> Iterator[None]:
        """
        Write a checkpoint: append blocks until the log matches *new*, which is the new state.

        This generator yields wherever the work may pause. Do not call :meth:`delete_garbage` before
        it has ended.

        *keys* lists the keys whose values may have changed since the last checkpoint. If *keys* is
        None, all entries are compared.
        """
        old, self.entries = self.entries, new
        if self.changed_bytes is None or is_mostly_deleted(old, new):
            # Write all entries afresh. Either the last checkpoint was abandoned halfway, or so few
            # entries remain that this is quicker than recording the deletions.
            old = Map()
            keys = None
            self._keys_to_compact = None
            self.first_live = self.next_number
            self._total_bytes = 0
            self._current_bytes = 0
        self.changed_bytes = None
        # Flattening merges the numbered Redis databases into one mapping, with prefixed keys.
        items = yield from _diff(flatten_databases(old), flatten_databases(new), keys)
        appended = count = 0
        while True:
            size, item_count = self._append(database, items, STEP_BYTES)
            appended += size
            count += item_count
            if size < STEP_BYTES:
                break
            yield
        # Estimate how much the state has grown, from the fraction of the written keys that are new.
        # The other keys only replace older values.
        new_keys = max(0, entry_count(new) - entry_count(old))
        self._current_bytes += appended * new_keys // max(1, count)
        yield from self._compact(database, 2 * appended + BLOCK_BYTES)
        self.changed_bytes = appended

    def _compact(self, database: sqlite3.Connection, bytes_max: int) -> Iterator[None]:
        """Copy about *bytes_max* bytes of live entries, if compaction is due or in progress."""
        if self._keys_to_compact is None:
            if self._total_bytes <= 2 * self._current_bytes + GARBAGE_BYTES_MIN:
                return
            self._keys_to_compact = iter(flatten_databases(self.entries))
            self._compaction_first_block = self.next_number
            self._bytes_before_compaction = self._total_bytes
        new = flatten_databases(self.entries)
        remaining = (
            (key, value)
            for key in self._keys_to_compact
            if (value := new.get(key, ABSENT)) is not ABSENT
        )
        while True:
            step = min(bytes_max, STEP_BYTES)
            appended, _ = self._append(database, remaining, step)
            if appended < step:
                break
            bytes_max -= appended
            if bytes_max <= 0:
                return
            yield
        # Every entry has been appended since compaction began, so the older blocks are dead.
        self._keys_to_compact = None
        self.first_live = self._compaction_first_block
        self._total_bytes -= self._bytes_before_compaction
        self._current_bytes = self._total_bytes

    def delete_garbage(self, database: sqlite3.Connection) -> None:
        """Delete some of the blocks that are no longer live."""
        if self._oldest < self.first_live:
            self._oldest = min(self._oldest + DELETE_BATCH_SIZE, self.first_live)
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
            block = _build_block(items)
            if not block.set and not block.gone:
                break
            encoded = to_json(block)
            row = (self.next_number, encoded, row_checksum(("block", self.next_number), encoded))
            # Use OR REPLACE, since a crash during a checkpoint may have left a row of this number.
            database.execute("INSERT OR REPLACE INTO blocks VALUES (?, ?, ?)", row)
            self.next_number += 1
            appended += len(encoded)
            count += len(block.set) + len(block.gone)
        self._total_bytes += appended
        return appended, count


def keyed_entries(machine: StateMachine, state: State) -> Map[str, State] | None:
    """Return the keys and values of *state*; None if the state machine has no keys."""
    return state if machine.is_keyed and isinstance(state, Map) else None


def is_mostly_deleted(old: State, new: State) -> bool:
    """
    Return whether a large state has lost most of its entries, for example through FLUSHDB.

    If so, a storage must drop its reference to the *old* state at once, so that the server can free
    the entries a few at a time. If the storage held the last reference, dropping it would free them
    all in one long pause.
    """
    old_count = entry_count(old)
    return old_count > ENTRIES_PER_STEP and old_count > 2 * entry_count(new) + ENTRIES_PER_STEP


def encode_blocks(entries: Map[str, State]) -> Iterator[bytes]:
    """Yield encoded blocks that together hold all *entries*."""
    items = iter(flatten_databases(entries).items())
    while (block := _build_block(items)).set:
        yield to_json(block)


def read_block(encoded: bytes, entries: StateBuilder) -> int:
    """Apply the block in *encoded* to *entries*; return how many keys it names."""
    block = decode(encoded, _decoder)
    entries.update(map_values(freeze, block.set))  # The state holds only immutable values.
    entries.remove(block.gone)
    return len(block.set) + len(block.gone)


def keys_used_by_links(
    links: Sequence[Link], machine: StateMachine, *, requests_max: int
) -> tuple[str, ...] | None:
    """
    Return the distinct keys used by the requests in *links*.

    Return None if the state machine cannot tell the keys. Also return None if there are more than
    *requests_max* requests, because it is then cheaper for the caller to compare the whole state.
    """
    batches = [link.updates for link in links if isinstance(link, Updates)]
    if sum(map(len, batches)) > requests_max:
        return None
    return machine.keys_of_all(request.command for batch in batches for request in batch)


def _build_block(items: Iterator[_Item]) -> _Block:
    """Return a block with the next *items*."""
    entries: dict[str, Any] = {}
    deleted: list[str] = []
    size = 0
    for key, value in items:
        if value is ABSENT:
            deleted.append(key)
        elif type(value) is str and value.isascii():
            entries[key] = value
            size += len(value)
        else:
            encoded = to_json(to_json_value(value))
            entries[key] = msgspec.Raw(encoded)
            size += len(encoded)
        size += len(key)
        if size >= BLOCK_BYTES:
            break
    return _Block(set=entries, gone=deleted)


def _diff(
    old: Mapping[str, State], new: Mapping[str, State], keys: Iterable[str] | None
) -> Steps[Iterator[_Item]]:
    """
    Return the entries that differ between the states *old* and *new*.

    If *keys* is given, only those keys are compared, unless the sizes of the two states show that
    other keys changed too. This generator yields periodically, so that other work can run.
    """
    if keys is not None:
        changed = []
        net_added = 0
        for count, key in enumerate(keys, 1):
            if count % ENTRIES_PER_STEP == 0:
                yield
            before = old.get(key, ABSENT)
            after = new.get(key, ABSENT)
            if before is not after:
                changed.append((key, after))
                net_added += (before is ABSENT) - (after is ABSENT)
        if len(old) + net_added == len(new):
            return iter(changed)
    return _full_diff(old, new) if old else iter(new.items())


def _full_diff(old: Mapping[str, State], new: Mapping[str, State]) -> Iterator[_Item]:
    added = 0
    for key, after in new.items():
        before = old.get(key, ABSENT)
        if before is not after and not is_same(before, after):
            added += before is ABSENT
            yield key, after
    if len(old) + added > len(new):
        yield from ((key, ABSENT) for key in old if key not in new)
