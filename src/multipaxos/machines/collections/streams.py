"""
The class through which commands read and change a Redis stream, which is stored in a B+ tree.

The tree (``tree.py``) holds sorted *records*. A record is one line of text. In this table of the
records, a quoted letter is a literal, and a comma stands for a tab:

    ...                                         the consumer groups (see ``consumer_groups.py``)
    "x" id, field, value, field, value ...      an entry
    "z", length, last id, added, deleted id     the counters, which even an empty stream has

The counters come last, next to the newest entry, so adding an entry usually changes only one leaf.
An id is one number of 128 bits, written in hexadecimal. Its high half holds the milliseconds, and
its low half the sequence number.
"""

from collections.abc import Iterable, Sequence
from typing import TypeAlias

from typing_extensions import override

from multipaxos.machines import texts
from multipaxos.machines.collections.data_types import (
    ELEMENT_BYTES_MAX,
    ELEMENT_COST,
    ELEMENT_SIZE_ERROR,
    Collection,
)
from multipaxos.machines.collections.leaves import TAB
from multipaxos.machines.collections.tree import Tree
from multipaxos.machines.keyspace.cost import OBJECT_BYTES
from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STREAM
from multipaxos.machines.state_machine import CommandFailedError

IDS_PER_MILLISECOND = 2**64
"""How many sequence numbers, and so how many ids, there are for each millisecond."""
ID_MAX = IDS_PER_MILLISECOND**2 - 1
ID_DIGITS = 32
ENTRY_COST = 6 * ELEMENT_COST
"""The cost, in estimated nanoseconds, of putting an entry into a reply, apart from its fields."""
OTHER_FIELDS_BYTES_MAX = 2**20
"""
The maximum total bytes of a stream entry's other fields and values, if one value is very large.

A value is very large if it exceeds ELEMENT_BYTES_MAX. The limit on the others ensures that one
command can still read the whole entry.
"""
ENTRY_TOO_LARGE = (
    f"ERR an entry of a stream has at most {ELEMENT_BYTES_MAX} bytes, or one larger value and "
    f"{OTHER_FIELDS_BYTES_MAX} bytes beside it"
)
REBUILD_RECORDS_MIN = 10_000
"""
The number of records that a removal must exceed for the stream's B+ tree to be rebuilt.

Even then, the tree is rebuilt only if comparatively few records remain. Building a new tree from
those is quicker than removing the others leaf by leaf.
"""

StreamEntry: TypeAlias = tuple[int, tuple[str, ...]]
"""An entry of a stream: its id, and its alternating fields and values."""

_ENTRY_PREFIX = "x"
_COUNTERS_PREFIX = "z"


def encode_id(entry_id: int) -> str:
    """Return *entry_id* as it is written in a record. An id beyond ID_MAX sorts last."""
    return f"{entry_id:032x}" if entry_id <= ID_MAX else "g"


def is_entry_allowed(sizes: Iterable[int]) -> bool:
    """Return whether fields and values of these *sizes* are small enough together for one entry."""
    *others, largest = sorted(sizes)
    has_one_large = largest > ELEMENT_BYTES_MAX and sum(others) <= OTHER_FIELDS_BYTES_MAX
    return has_one_large or sum(others, largest) <= ELEMENT_BYTES_MAX


class Stream(Collection[StreamEntry]):
    """
    A Redis stream, whose entries are ordered by id.

    A caller that changes one of the stream's counters, such as ``last_id``, must then call
    :meth:`save`.
    """

    type_name = STREAM

    def __init__(self, keyspace: Keyspace, key: str) -> None:
        """Open *key*; raise CommandFailedError if it holds another type."""
        super().__init__(keyspace, key)
        self._length = 0
        """The number of entries."""
        self.last_id = 0
        """The highest id that was ever given to an entry."""
        self.entries_added = 0
        """How many entries were ever added."""
        self.max_deleted_id = 0
        """The highest id that XDEL has removed. Trimming does not count."""
        record_count = self._tree.header.record_count
        if record_count:
            counters = self._tree.records(record_count - 1, record_count)[0]
            _, length, last_id, added, deleted_id = counters.split(TAB)
            self._length = int(length)
            self.entries_added = int(added)
            self.last_id = int(last_id, 16)
            self.max_deleted_id = int(deleted_id, 16)

    @override
    def __len__(self) -> int:
        return self._length

    @property
    def exists(self) -> bool:
        """Whether the key holds a stream, which may be empty."""
        return self._tree.header.record_count > 0

    @property
    def tree(self) -> Tree:
        """The stream's tree, which also holds its consumer groups."""
        return self._tree

    @property
    def average_entry_bytes(self) -> int:
        """The approximate average size of an entry's fields and values; at least 1."""
        header = self._tree.header
        return max(1, header.characters // max(1, header.record_count) - ID_DIGITS)

    @property
    def _first_entry_position(self) -> int:
        """The position of the first entry in the tree, after the records of the groups."""
        return max(0, self._tree.header.record_count - 1 - self._length)

    # -- reading -----------------------------------------------------------------------------------

    def count_below(self, entry_id: int) -> int:
        """Return how many entries have a lower id."""
        if entry_id > self.last_id:
            return self._length
        position = self._tree.count_below(_ENTRY_PREFIX + encode_id(entry_id))
        return position - self._first_entry_position

    def __contains__(self, entry_id: int) -> bool:
        """Return whether an entry has that id."""
        return self._tree.get(_ENTRY_PREFIX + encode_id(entry_id)) is not None

    def fields(self, entry_id: int) -> tuple[str, ...] | None:
        """Return the fields and values of an entry, if it exists."""
        record = self._tree.get(_ENTRY_PREFIX + encode_id(entry_id))
        if record is None:
            return None
        _, fields = self._parse_record(record)
        return fields

    def first_id(self) -> int:
        """Return the id of the first entry, or 0."""
        return _record_id(self._read_records(0, 1)[0]) if self._length else 0

    @override
    def _read_records(self, begin: int, end: int) -> list[str]:
        self._keyspace.add_command_cost(ENTRY_COST * max(0, end - begin))
        offset = self._first_entry_position
        return self._tree.records(offset + begin, offset + end)

    @override
    def _parse_record(self, record: str) -> StreamEntry:
        string_count = record.count(TAB)
        self._keyspace.add_command_cost(ELEMENT_COST * string_count + len(record))
        self._keyspace.charge_memory(OBJECT_BYTES * string_count + len(record))
        return _record_id(record), tuple(map(self._decode, record.split(TAB)[1:]))

    # -- changing ----------------------------------------------------------------------------------

    def save(self, records: dict[str, str] | None = None) -> None:
        """
        Store the stream's counters, such as its length and last id, in its B+ tree.

        Any *records* given are stored in the same step. The stream is created if it does not exist.
        """
        record = (
            f"{_COUNTERS_PREFIX}\t{self._length}\t{self.last_id:x}"
            f"\t{self.entries_added}\t{self.max_deleted_id:x}"
        )
        if not self.exists:
            self._tree.touch()  # Mark the key as modified, for WATCH.
        self._tree.merge({_COUNTERS_PREFIX: record, **(records or {})})

    def append(self, entry_id: int, fields: Sequence[str]) -> None:
        """Add an entry. Its id must be higher than ``last_id``."""
        sort_key = _ENTRY_PREFIX + encode_id(entry_id)
        record = TAB.join([sort_key, *map(self._encode, fields)])
        if len(record) > ELEMENT_BYTES_MAX and not is_entry_allowed(map(texts.byte_length, fields)):
            # Older versions of the state machine must keep their original error message.
            has_new_errors = self._keyspace.features.has_specific_size_errors
            raise CommandFailedError(ENTRY_TOO_LARGE if has_new_errors else ELEMENT_SIZE_ERROR)
        self._length += 1
        self.last_id = entry_id
        self.entries_added = min(self.entries_added + 1, INTEGER_MAX)
        self._tree.touch()
        self.save({sort_key: record})

    def remove(self, ids: Iterable[int]) -> int:
        """Remove the entries with these *ids*; return how many were removed."""
        removed = self._tree.merge({_ENTRY_PREFIX + encode_id(entry_id): None for entry_id in ids})
        if removed:
            self._length -= len(removed)
            self.max_deleted_id = max(self.max_deleted_id, _record_id(max(removed)))
            self._tree.touch()
            self.save()
        return len(removed)

    def trim(self, count: int) -> None:
        """Remove the first *count* entries, which must exist."""
        if count:
            self.remove_records(self._first_entry_position, self._first_entry_position + count)
            self._length -= count
            self._tree.touch()
            self.save()

    def remove_records(self, begin: int, end: int) -> None:
        """Remove the records of the tree from *begin* up to *end*."""
        tree = self._tree
        remaining = tree.header.record_count - (end - begin)
        if end - begin > max(REBUILD_RECORDS_MIN, 4 * remaining):
            self._keyspace.add_command_cost(2 * ELEMENT_COST * remaining)
            records = tree.records(0, begin) + tree.records(end, tree.header.record_count)
            tree.clear()
            tree.splice(0, 0, records)
        else:
            self._keyspace.add_command_cost(ELEMENT_COST // 2 * (end - begin))
            tree.splice(begin, end, ())


def _record_id(record: str) -> int:
    return int(record[1 : 1 + ID_DIGITS], 16)
