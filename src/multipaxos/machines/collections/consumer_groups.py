"""
The consumer groups of a stream, stored as text records in the B+ tree that holds the stream.

These records sort before the stream's entries. Each record has one of the four forms below. In the
table, a quoted letter is a literal, a comma stands for a tab, and a slash for a vertical tab.

    "g" group, last id, entries read                        a group
    "h" group / "c" consumer, seen, active                  a consumer
    "h" group / "o" consumer / id                           a consumer's index of its pending ids
    "h" group / "p" id, consumer, delivered, deliveries     a pending entry

An unknown number is left empty. Times are in milliseconds. They come from a clock that all servers
share through the replicated log, so no server's own clock can make an entry seem idle for longer
than it is.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from multipaxos.machines.collections.data_types import HIGHEST_CHARACTER, RecordReader
from multipaxos.machines.collections.leaves import TAB
from multipaxos.machines.collections.streams import ENTRY_COST, ID_DIGITS, ID_MAX, Stream, encode_id
from multipaxos.machines.collections.tree import LEAF_RECORDS_MAX
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND
from multipaxos.machines.keyspace.keyspace import Keyspace

_GROUP_PREFIX = "g"
_GROUP_CONTENT_PREFIX = "h"
_NAME_TERMINATOR = "\v"
"""
The character that ends the name of a group or a consumer in a record.

A name never contains this character unescaped. It sorts before every character that an escaped
name can contain, so the records are ordered by name even if one name is a prefix of another.
"""


class PendingEntry(NamedTuple):
    """An entry that was delivered to a consumer, and is not acknowledged yet."""

    id: int
    consumer: str
    delivered_at_ms: int
    """When it was last delivered, in milliseconds."""
    delivery_count: int
    """How often it has been delivered."""


class Consumer(NamedTuple):
    """A consumer in a group."""

    name: str
    seen_at_ms: int
    """When it last asked for entries, in milliseconds."""
    active_at_ms: int | None
    """When it last got an entry, in milliseconds; None if it never has."""


class ConsumerGroups(RecordReader):
    """All groups of a stream."""

    def __init__(self, keyspace: Keyspace, stream: Stream) -> None:
        self._keyspace = keyspace
        self._tree = stream.tree
        self._stream = stream

    def __len__(self) -> int:
        """Return the number of groups."""
        return self._tree.count_below(_GROUP_CONTENT_PREFIX)

    def __iter__(self) -> Iterator["ConsumerGroup"]:
        """Yield the groups in the order of their names."""
        for record in self._read_records(0, len(self)):
            encoded_name, _, _ = record.removeprefix(_GROUP_PREFIX).partition(TAB)
            yield ConsumerGroup(self._keyspace, self._stream, self._decode(encoded_name))


class ConsumerGroup(RecordReader):
    """One consumer group of a stream. The object may stand for a group that does not exist yet."""

    def __init__(self, keyspace: Keyspace, stream: Stream, name: str) -> None:
        self._keyspace = keyspace
        self._tree = stream.tree
        self.stream = stream
        self.name = name
        self.now_ms = keyspace.time // MILLISECOND
        """The current time in milliseconds, by the clock that all servers share."""
        encoded_name = self._encode(name)
        self._sort_key = _GROUP_PREFIX + encoded_name
        self._prefix = _GROUP_CONTENT_PREFIX + encoded_name + _NAME_TERMINATOR
        record = self._tree.get(self._sort_key)
        if record:
            _, last_id, entries_read = record.split(TAB)
        else:
            last_id = "0"
            entries_read = ""
        self.exists = bool(record)
        """Whether the stream had this group when this object was made."""
        self.last_id = int(last_id, 16)
        """The id of the last entry that the group has delivered."""
        self.entries_read = _parse_optional_int(entries_read)
        """
        The position of the last delivered entry among all entries that were ever added (Redis'
        ``entries-read``); None if it is unknown.
        """

    def destroy(self) -> None:
        """Remove the group with its consumers and its pending entries."""
        self.stream.remove_records(*self._prefix_range(self._prefix))
        self._tree.merge({self._sort_key: None})

    def _prefix_range(self, prefix: str) -> tuple[int, int]:
        return self._tree.count_below(prefix), self._tree.count_below(prefix + HIGHEST_CHARACTER)

    # -- the group's position in the stream --------------------------------------------------------

    def set_position(self, last_id: int, entries_read: int | None) -> None:
        """
        Store the group's last delivered id, and Redis' counter ``entries-read``.

        The group is created if it does not exist.
        """
        self.last_id = last_id
        self.entries_read = entries_read
        record = f"{self._sort_key}\t{last_id:x}\t{_format_optional_int(entries_read)}"
        self._tree.merge({self._sort_key: record})

    def advance(self, ids: Sequence[int]) -> None:
        """Record that the group has delivered the next entries, which have these *ids*."""
        entries_read = self.entries_read
        first_id = self.stream.first_id()
        for last_id, entry_id in pairwise((self.last_id, *ids)):
            if entries_read is None or last_id < first_id or self._has_gaps_from(last_id, first_id):
                entries_read = self._entries_added_through(entry_id, first_id)
            else:
                entries_read = min(entries_read + 1, INTEGER_MAX)
        self.set_position(ids[-1], entries_read)

    def lag(self) -> int | None:
        """Return how many entries the group has yet to deliver; None if that is not known."""
        entries_read = self.entries_read
        first_id = self.stream.first_id()
        if not len(self.stream) or max(self.last_id, self.stream.max_deleted_id) < first_id:
            return len(self.stream)
        if entries_read is None or self._has_gaps_from(self.last_id, first_id):
            entries_read = self._entries_added_through(self.last_id, first_id)
        return None if entries_read is None else self.stream.entries_added - entries_read

    def _has_gaps_from(self, entry_id: int, first_id: int) -> bool:
        return self.stream.max_deleted_id >= max(entry_id, first_id)

    def _entries_added_through(self, entry_id: int, first_id: int) -> int | None:
        """
        Return how many entries were ever added up to and including *entry_id*.

        As in Redis, that number is known only for the last entry, and for the first entry if no
        later entry was deleted. For any other entry, return None.
        """
        stream = self.stream
        if entry_id == stream.last_id:
            return stream.entries_added
        if entry_id == first_id and stream.max_deleted_id < first_id:
            return stream.entries_added - len(stream) + 1
        return None

    # -- consumers ---------------------------------------------------------------------------------

    def consumer(self, name: str) -> Consumer | None:
        """Return the consumer of that *name*, if there is one."""
        record = self._tree.get(self._consumer_sort_key(name))
        return None if record is None else self._parse_consumer(record)

    def consumers(self) -> list[Consumer]:
        """Return all consumers, in the order of their names."""
        begin, end = self._prefix_range(f"{self._prefix}c")
        return [*map(self._parse_consumer, self._read_records(begin, end))]

    def count_consumers(self) -> int:
        """Return the number of consumers."""
        begin, end = self._prefix_range(f"{self._prefix}c")
        return end - begin

    def touch_consumer(self, consumer: str, *, is_active: bool = False) -> None:
        """
        Record that *consumer* has just asked for entries; *is_active* says that it got some.

        The consumer is created if it does not exist.
        """
        active: int | None = self.now_ms
        if not is_active:
            existing = self.consumer(consumer)
            active = existing.active_at_ms if existing else None
        sort_key = self._consumer_sort_key(consumer)
        self._tree.merge({sort_key: f"{sort_key}\t{self.now_ms}\t{_format_optional_int(active)}"})

    def remove_consumer(self, consumer: str) -> int:
        """Remove *consumer* with its pending entries; return how many it had."""
        index_records = self._read_records(*self._prefix_range(self._pending_prefix(consumer)))
        self._tree.merge({self._consumer_sort_key(consumer): None})
        return self.remove_pending(int(record[-ID_DIGITS:], 16) for record in index_records)

    def _consumer_sort_key(self, consumer: str) -> str:
        return f"{self._prefix}c{self._encode(consumer)}"

    def _parse_consumer(self, record: str) -> Consumer:
        self._keyspace.add_command_cost(ENTRY_COST)
        name, seen, active = record[len(self._prefix) + 1 :].split(TAB)
        return Consumer(self._decode(name), int(seen), _parse_optional_int(active))

    # -- pending entries ---------------------------------------------------------------------------

    def count_pending(self, consumer: str | None = None) -> int:
        """Return the number of pending entries of *consumer*, or of the whole group if None."""
        begin, end = self._prefix_range(self._pending_prefix(consumer))
        return end - begin

    def pending(
        self, consumer: str | None = None, start: int = 0, end: int = ID_MAX
    ) -> Iterator[PendingEntry]:
        """
        Yield the pending entries with ids from *start* to *end*, inclusive.

        If *consumer* is given, yield only that consumer's entries. The stream must not change
        during the iteration.
        """
        prefix = self._pending_prefix(consumer)
        tree = self._tree
        first = tree.count_below(prefix + encode_id(start))
        stop = tree.count_below(prefix + encode_id(end + 1))
        for begin in range(first, stop, LEAF_RECORDS_MAX):
            for record in tree.records(begin, min(stop, begin + LEAF_RECORDS_MAX)):
                if consumer is None:
                    yield self._parse_pending(record)
                else:
                    # The consumer's index holds only the id.
                    pending_record = tree.get(self._pending_prefix() + record[-ID_DIGITS:])
                    yield self._parse_pending(pending_record or "")

    def last_pending(self) -> PendingEntry:
        """Return the pending entry with the highest id. There must be one."""
        _, end = self._prefix_range(self._pending_prefix())
        return self._parse_pending(self._read_records(end - 1, end)[0])

    def find_pending(self, entry_id: int) -> PendingEntry | None:
        """Return the pending entry with that id, if there is one."""
        record = self._tree.get(self._pending_sort_key(entry_id))
        return None if record is None else self._parse_pending(record)

    def put_pending(self, entries: Iterable[PendingEntry]) -> None:
        """Record *entries* as pending. An entry that another consumer had changes its owner."""
        records = {}
        for entry_id, consumer, delivered_at_ms, deliveries in entries:
            sort_key = self._pending_sort_key(entry_id)
            count = min(deliveries, INTEGER_MAX)
            records[sort_key] = f"{sort_key}\t{self._encode(consumer)}\t{delivered_at_ms}\t{count}"
        # Without a flush, storing the tree's header and counts is left to the next merge.
        old = self._tree.merge(records, flush=False)
        # A merge deletes the keys that map to None, and returns the previous records.
        index_deletions = dict.fromkeys(map(self._index_record, old.values()))
        index_insertions = {record: record for record in map(self._index_record, records.values())}
        self._tree.merge(index_deletions | index_insertions)

    def remove_pending(self, ids: Iterable[int]) -> int:
        """Remove these *ids* from the pending entries; return how many of them were pending."""
        deletions = dict.fromkeys(map(self._pending_sort_key, ids))
        removed = self._tree.merge(deletions, flush=False)
        index_deletions = dict.fromkeys(map(self._index_record, removed.values()))
        return len(self._tree.merge(index_deletions))

    def _pending_prefix(self, consumer: str | None = None) -> str:
        """
        Return the prefix of the records that list the pending ids of *consumer*.

        If *consumer* is None, return the prefix of the group's own records of pending entries.
        """
        if consumer is None:
            return f"{self._prefix}p"
        return f"{self._prefix}o{self._encode(consumer)}{_NAME_TERMINATOR}"

    def _pending_sort_key(self, entry_id: int) -> str:
        # The cost grows with the group's name, by 4 ns per character.
        self._keyspace.add_command_cost(ENTRY_COST + 4 * len(self._prefix))
        return self._pending_prefix() + encode_id(entry_id)

    def _index_record(self, record: str) -> str:
        """
        Return the index record that corresponds to *record*, the record of a pending entry.

        Each consumer has an index, with one record for each of the consumer's pending ids.
        """
        sort_key, consumer, _ = record.split(TAB, 2)
        return f"{self._prefix}o{consumer}{_NAME_TERMINATOR}{sort_key[-ID_DIGITS:]}"

    def _parse_pending(self, record: str) -> PendingEntry:
        self._keyspace.add_command_cost(ENTRY_COST)
        sort_key, consumer, delivered_at_ms, count = record.split(TAB)
        entry_id = int(sort_key[-ID_DIGITS:], 16)
        return PendingEntry(entry_id, self._decode(consumer), int(delivered_at_ms), int(count))


def _parse_optional_int(text: str) -> int | None:
    return int(text) if text else None


def _format_optional_int(number: int | None) -> str:
    return "" if number is None else str(number)
