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

from multipaxos.machines.collections.kinds import ABOVE, RecordReader
from multipaxos.machines.collections.leaves import TAB
from multipaxos.machines.collections.streams import ENTRY_WORK, ID_DIGITS, ID_MAX, Stream, digits_of
from multipaxos.machines.collections.tree import RECORDS_MAX
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND
from multipaxos.machines.keyspace.keyspace import Keyspace

_GROUP, _HELD = "g", "h"
_END = "\v"
"""
The character that ends the name of a group or a consumer in a record.

A name never contains this character unescaped. It sorts before every character that an escaped
name can contain, so the records are ordered by name even if one name is a prefix of another.
"""


class Pending(NamedTuple):
    """An entry that was delivered to a consumer, and is not acknowledged yet."""

    id: int
    consumer: str
    delivered: int
    """When it was last delivered, in milliseconds."""
    deliveries: int
    """How often it has been delivered."""


class Consumer(NamedTuple):
    """A consumer in a group."""

    name: str
    seen: int
    """When it last asked for entries, in milliseconds."""
    active: int | None
    """When it last got an entry, in milliseconds; None if it never has."""


class Groups(RecordReader):
    """All groups of a stream."""

    def __init__(self, keys: Keyspace, stream: Stream) -> None:
        """Read the groups from the tree of *stream*."""
        self._keys, self._tree, self._stream = keys, stream.tree, stream

    def __len__(self) -> int:
        """Return the number of groups."""
        return self._tree.below(_HELD)

    def __iter__(self) -> Iterator["Group"]:
        """Yield the groups in the order of their names."""
        for record in self._records(0, len(self)):
            yield Group(self._keys, self._stream, self._value(record[1:].partition(TAB)[0]))


class Group(RecordReader):
    """One consumer group of a stream. The object may stand for a group that does not exist yet."""

    def __init__(self, keys: Keyspace, stream: Stream, name: str) -> None:
        """Look up the group *name* in the tree of *stream*."""
        self._keys, self._tree, self.stream, self.name = keys, stream.tree, stream, name
        self.now = keys.time // MILLISECOND
        """The current time in milliseconds, by the clock that all servers share."""
        spelled = self._spelled(name)
        self._name, self._prefix = _GROUP + spelled, _HELD + spelled + _END
        record = self._tree.get(self._name)
        _, last_id, read = record.split(TAB) if record else ("", "0", "")
        self.exists = bool(record)
        """Whether the stream had this group when this object was made."""
        self.last_id = int(last_id, 16)
        """The id of the last entry that the group has delivered."""
        self.read = _number_in(read)
        """
        The position of the last delivered entry among all entries that were ever added (Redis'
        ``entries-read``); None if it is unknown.
        """

    def destroy(self) -> None:
        """Remove the group with its consumers and its pending entries."""
        self.stream.cut_records(*self._span(self._prefix))
        self._tree.merge({self._name: None})

    def _span(self, prefix: str) -> tuple[int, int]:
        return self._tree.below(prefix), self._tree.below(prefix + ABOVE)

    # -- the group's position in the stream --------------------------------------------------------

    def move_to(self, last_id: int, read: int | None) -> None:
        """
        Store the group's last delivered id, and its counter *read* (Redis' ``entries-read``).

        The group is created if it does not exist.
        """
        self.last_id, self.read = last_id, read
        self._tree.merge({self._name: f"{self._name}\t{last_id:x}\t{_text_of(read)}"})

    def advance(self, ids: Sequence[int]) -> None:
        """Record that the group has delivered the next entries, which have these *ids*."""
        read, first_id = self.read, self.stream.first_id()
        for last_id, one in pairwise((self.last_id, *ids)):
            if read is None or last_id < first_id or self._has_gaps_from(last_id, first_id):
                read = self._number_of(one, first_id)
            else:
                read = min(read + 1, INTEGER_MAX)
        self.move_to(ids[-1], read)

    def lag(self) -> int | None:
        """Return how many entries the group has yet to deliver; None if that is not known."""
        read, first_id = self.read, self.stream.first_id()
        if not len(self.stream) or max(self.last_id, self.stream.deleted_id) < first_id:
            return len(self.stream)
        if read is None or self._has_gaps_from(self.last_id, first_id):
            read = self._number_of(self.last_id, first_id)
        return None if read is None else self.stream.added - read

    def _has_gaps_from(self, entry_id: int, first_id: int) -> bool:
        return self.stream.deleted_id >= max(entry_id, first_id)

    def _number_of(self, entry_id: int, first_id: int) -> int | None:
        """
        Return how many entries were ever added up to and including *entry_id*.

        As in Redis, that number is known only for the last entry, and for the first entry if no
        later entry was deleted. For any other entry, return None.
        """
        stream = self.stream
        if entry_id == stream.last_id:
            return stream.added
        return stream.added - len(stream) + 1 if stream.deleted_id < first_id == entry_id else None

    # -- consumers ---------------------------------------------------------------------------------

    def consumer(self, name: str) -> Consumer | None:
        """Return the consumer of that *name*, if there is one."""
        record = self._tree.get(self._name_of(name))
        return None if record is None else self._consumer_in(record)

    def consumers(self) -> list[Consumer]:
        """Return all consumers, in the order of their names."""
        return [*map(self._consumer_in, self._records(*self._span(f"{self._prefix}c")))]

    def count_consumers(self) -> int:
        """Return the number of consumers."""
        return len(range(*self._span(f"{self._prefix}c")))

    def see(self, consumer: str, *, is_active: bool = False) -> None:
        """
        Record that *consumer* has just asked for entries; *is_active* says that it got some.

        The consumer is created if it does not exist.
        """
        active: int | None = self.now
        if not is_active:
            known = self.consumer(consumer)
            active = known.active if known else None
        name = self._name_of(consumer)
        self._tree.merge({name: f"{name}\t{self.now}\t{_text_of(active)}"})

    def remove_consumer(self, consumer: str) -> int:
        """Remove *consumer* with its pending entries; return how many it had."""
        held = self._records(*self._span(self._index_of(consumer)))
        self._tree.merge({self._name_of(consumer): None})
        return self.release(int(record[-ID_DIGITS:], 16) for record in held)

    def _name_of(self, consumer: str) -> str:
        return f"{self._prefix}c{self._spelled(consumer)}"

    def _consumer_in(self, record: str) -> Consumer:
        self._keys.charge(ENTRY_WORK)
        name, seen, active = record[len(self._prefix) + 1 :].split(TAB)
        return Consumer(self._value(name), int(seen), _number_in(active))

    # -- pending entries ---------------------------------------------------------------------------

    def count_pending(self, consumer: str | None = None) -> int:
        """Return the number of pending entries of *consumer*, or of the whole group if None."""
        return len(range(*self._span(self._index_of(consumer))))

    def pending(
        self, consumer: str | None = None, start: int = 0, end: int = ID_MAX
    ) -> Iterator[Pending]:
        """
        Yield the pending entries with ids from *start* to *end*, inclusive.

        If *consumer* is given, yield only that consumer's entries. The stream must not change
        during the iteration.
        """
        prefix, tree = self._index_of(consumer), self._tree
        first, stop = tree.below(prefix + digits_of(start)), tree.below(prefix + digits_of(end + 1))
        for begin in range(first, stop, RECORDS_MAX):
            for record in tree.records(begin, min(stop, begin + RECORDS_MAX)):
                found = (
                    record if consumer is None else tree.get(self._index_of() + record[-ID_DIGITS:])
                )
                yield self._pending_in(found or "")

    def last_pending(self) -> Pending:
        """Return the pending entry with the highest id. There must be one."""
        _, end = self._span(self._index_of())
        return self._pending_in(self._records(end - 1, end)[0])

    def find(self, entry_id: int) -> Pending | None:
        """Return the pending entry with that id, if there is one."""
        record = self._tree.get(self._pending_name(entry_id))
        return None if record is None else self._pending_in(record)

    def hold(self, entries: Iterable[Pending]) -> None:
        """Record *entries* as pending. An entry that another consumer had changes its owner."""
        records = {}
        for entry_id, consumer, delivered, deliveries in entries:
            name, count = self._pending_name(entry_id), min(deliveries, INTEGER_MAX)
            records[name] = f"{name}\t{self._spelled(consumer)}\t{delivered}\t{count}"
        old = self._tree.merge(records, is_last=False)
        index = dict.fromkeys(map(self._indexed, old.values()))
        self._tree.merge(
            index | {record: record for record in map(self._indexed, records.values())}
        )

    def release(self, ids: Iterable[int]) -> int:
        """Remove these *ids* from the pending entries; return how many of them were pending."""
        old = self._tree.merge(dict.fromkeys(map(self._pending_name, ids)), is_last=False)
        return len(self._tree.merge(dict.fromkeys(map(self._indexed, old.values()))))

    def _index_of(self, consumer: str | None = None) -> str:
        """
        Return the prefix of the records that list the pending ids of *consumer*.

        If *consumer* is None, return the prefix of the group's own records of pending entries.
        """
        return self._prefix + ("p" if consumer is None else f"o{self._spelled(consumer)}{_END}")

    def _pending_name(self, entry_id: int) -> str:
        self._keys.charge(ENTRY_WORK + 4 * len(self._prefix))
        return self._index_of() + digits_of(entry_id)

    def _indexed(self, record: str) -> str:
        """
        Return the index record that corresponds to *record*, the record of a pending entry.

        Each consumer has an index, with one record for each of the consumer's pending ids.
        """
        name, consumer, _ = record.split(TAB, 2)
        return f"{self._prefix}o{consumer}{_END}{name[-ID_DIGITS:]}"

    def _pending_in(self, record: str) -> Pending:
        self._keys.charge(ENTRY_WORK)
        name, consumer, delivered, count = record.split(TAB)
        entry_id = int(name[-ID_DIGITS:], 16)
        return Pending(entry_id, self._value(consumer), int(delivered), int(count))


def _number_in(text: str) -> int | None:
    return int(text) if text else None


def _text_of(number: int | None) -> str:
    return "" if number is None else str(number)
