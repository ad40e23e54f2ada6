"""
The classes through which commands read and change Redis' lists, hashes, sets and sorted sets.

Each collection is stored in a B+ tree (``tree.py``) of *records*. A record is one line of text:

    type        record                          order of the records
    list        element                         as in the list
    set         checksum member                 sorted
    hash        checksum field TAB value        sorted
    sorted set  checksum member TAB score       sorted
                "s" score member                sorted, after all records with a checksum

The checksums serve as the cursors of HSCAN, SSCAN and ZSCAN. Scores are encoded as strings that
sort in numerical order.

A missing key is an empty collection, and a collection that becomes empty is deleted. A binary
element may be passed escaped or in base64, and is returned in base64: see
:mod:`multipaxos.machines.texts`. Positions count from 0, and a range excludes its end.

A collection object does not notice changes that other objects make to its key. A command must
therefore create only one such object for each key.
"""

import struct
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from operator import itemgetter
from typing import ClassVar, Generic, TypeVar
from zlib import crc32

from typing_extensions import override

from multipaxos.machines import texts
from multipaxos.machines.chunking import sorted_in_chunks
from multipaxos.machines.collections.leaves import TAB
from multipaxos.machines.collections.tree import LEAF_RECORDS_MAX, LIST, Tree, open_tree
from multipaxos.machines.keyspace.cost import COST_BETWEEN_CHECKS, raise_if_abandoned
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError
from multipaxos.machines.texts.sizes import json_string_bytes

T = TypeVar("T")

ELEMENT_BYTES_MAX = 4 * 2**20
"""
The maximum size in bytes of a hash's field name, or of a member of a set or sorted set.

Other elements may be larger, because only field names and members are copied into the inner nodes
of the collection's B+ tree. Up to version 7 of the state machine, this limit applies to all
elements.
"""
LARGE_ELEMENT_BYTES_MAX = 16 * 2**20
"""The size limit of a list's element, and of a value in a hash or a stream."""
LARGE_ELEMENT_JSON_BYTES_MAX = 56 * 2**20
"""
The maximum size in bytes, after JSON encoding, of a list element or of a hash's or stream's value.

The limit ensures that the B+ tree node with the element fits into one message between servers, and
into one line of a backup file.
"""
ELEMENT_SIZE_ERROR = f"ERR an element of a collection has at most {ELEMENT_BYTES_MAX} bytes"
LARGE_ELEMENT_SIZE_ERROR = (
    f"ERR an element of a collection has at most {LARGE_ELEMENT_BYTES_MAX} bytes, and fewer if it "
    "consists mostly of control characters"
)
ELEMENT_COST = 500
"""The cost of taking an element from a command, or of putting it into a reply."""
BINARY_ELEMENT_COST = 2000
"""The fixed cost of converting an element that is not printable ASCII."""
BINARY_BYTE_COST = 10
"""The cost per byte of converting an element that is not printable ASCII."""
NON_ASCII_OVERHEAD_BYTES = 3
"""The extra memory for each byte of a non-ASCII element, once it is decoded to a string."""

SCAN_CHARACTERS_MAX = 2 * 2**20
"""
The approximate maximum number of characters that one call of HSCAN, SSCAN or ZSCAN returns.

A scan turns this into a number of elements, using their average size. It always allows at least one
element, however large.
"""

_ESCAPE = "\f"
_ESCAPES = [(chr(code), _ESCAPE + chr(ord("A") + code)) for code in range(ord(_ESCAPE) + 1)]
"""
The bytes 0 to 12, each paired with the two characters that replace it in a record.

These bytes include tab and line feed, which are separators. The replacements sort in the same order
as the bytes.
"""
_RECORDS_BETWEEN_CHECKS = COST_BETWEEN_CHECKS // ELEMENT_COST
_CHECKSUM_DIGITS = 8
_WITHOUT_CHECKSUM = itemgetter(slice(_CHECKSUM_DIGITS, None))
_SCORE_DIGITS = 16
_SCORE_INDEX_PREFIX = "s"
"""
The prefix of the stored records that list a sorted set's members in the order of their scores.

The set's other records begin with a hexadecimal checksum, so records with this prefix sort last.
"""
HIGHEST_CHARACTER = "\u0100"
"""
A character that sorts after every character that a stored record can contain.

So ``prefix + HIGHEST_CHARACTER`` is an upper bound for all records that begin with ``prefix``.
"""
_DOUBLE = struct.Struct(">d")
_INVERT_BITS = bytes(reversed(range(256)))


class RecordReader:
    """
    The base class for reading a B+ tree's records, and for encoding and decoding their strings.

    These methods report their cost, and the memory that their results use, to the keyspace.
    """

    _keyspace: Keyspace
    _tree: Tree

    def _read_records(self, begin: int, end: int) -> list[str]:
        # Add the cost first, so that a command that exceeds the cost limit fails before it reads.
        self._keyspace.add_command_cost(ELEMENT_COST * max(0, end - begin))
        return self._tree.records(begin, end)

    def _encode(self, text: str, *, is_field_or_member: bool = False) -> str:
        """
        Encode *text* for storage in a record of the B+ tree.

        Each byte of the text becomes one Latin-1 character, and the bytes 0 to 12 are escaped.
        Hash fields and members of sets or sorted sets (*is_field_or_member*) have a lower size
        limit than other elements.
        """
        if len(text) <= ELEMENT_BYTES_MAX and text.isascii() and text.isprintable():
            self._keyspace.add_command_cost(ELEMENT_COST + len(text))
            return text
        may_be_large = self._keyspace.features.allows_large_requests and not is_field_or_member
        if may_be_large and texts.byte_length(text) > ELEMENT_BYTES_MAX:
            return self._encode_large(text)
        self._keyspace.add_command_cost(BINARY_ELEMENT_COST + BINARY_BYTE_COST * len(text))
        text = texts.as_latin1(text)
        if len(text) > ELEMENT_BYTES_MAX:
            raise CommandFailedError(ELEMENT_SIZE_ERROR)
        return _escape(text)

    def _encode_large(self, text: str) -> str:
        """Encode a large element for storage in a record of the B+ tree."""
        self._keyspace.add_cost(BINARY_BYTE_COST * len(text))
        if texts.byte_length(text) <= LARGE_ELEMENT_BYTES_MAX:
            encoded = _escape(texts.as_latin1(text))
            if json_string_bytes(encoded) <= LARGE_ELEMENT_JSON_BYTES_MAX:
                return encoded
        raise CommandFailedError(LARGE_ELEMENT_SIZE_ERROR)

    def _decode(self, encoded: str) -> str:
        """Convert a string from a record back into a value; the inverse of :meth:`_encode`."""
        if encoded.isascii() and _ESCAPE not in encoded:
            return encoded
        keyspace = self._keyspace
        is_large = len(encoded) > ELEMENT_BYTES_MAX and keyspace.features.allows_large_requests
        # A large element counts towards the total cost, but not towards the limit per command.
        add_cost = keyspace.add_cost if is_large else keyspace.add_command_cost
        add_cost(BINARY_ELEMENT_COST + BINARY_BYTE_COST * len(encoded))
        keyspace.charge_memory(NON_ASCII_OVERHEAD_BYTES * len(encoded))
        if _ESCAPE in encoded:
            for character, escaped in _ESCAPES:
                encoded = encoded.replace(escaped, character)
        return keyspace.features.value_from_bytes(encoded.encode("latin-1"))


class Collection(RecordReader, ABC, Generic[T]):
    """The collection at one key. Each of its records stands for an item of the type T."""

    type_name: ClassVar[str]

    def __init__(self, keyspace: Keyspace, key: str) -> None:
        """Open *key*; raise CommandFailedError if it holds another type."""
        self._keyspace = keyspace
        self._tree = open_tree(keyspace, key, self.type_name)

    def __len__(self) -> int:
        """Return the number of elements."""
        return self._tree.header.element_count

    @property
    def characters(self) -> int:
        """The total number of characters in the text records that store the collection."""
        return self._tree.header.characters

    def clear(self) -> None:
        """
        Remove all elements in constant time.

        If the caller then adds new elements, the key keeps its expiry.
        """
        self._tree.clear()

    def range(self, begin: int, end: int) -> list[T]:
        """Return the items at the positions ``begin:end``. As in a slice, *end* may be too high."""
        return self._parse_records(self._read_records(begin, min(end, len(self))))

    def range_without_memory_charge(self, begin: int, end: int) -> list[T]:
        """Like :meth:`range`, but count no memory: the caller drops the items before reading on."""
        memory_bytes = self._keyspace.memory_bytes
        items = self.range(begin, end)
        self._keyspace.memory_bytes = memory_bytes
        return items

    def _parse_records(self, records: list[str]) -> list[T]:
        """
        Convert *records* into items.

        A long conversion must stay interruptible. So between batches of records, this checks
        whether the server wants to abandon the command. (``add_command_cost`` normally makes that
        check, but it was called only once for the whole list of records.)
        """
        items = [*map(self._parse_record, records[:_RECORDS_BETWEEN_CHECKS])]
        while len(items) < len(records):
            raise_if_abandoned()
            batch = records[len(items) : len(items) + _RECORDS_BETWEEN_CHECKS]
            items += map(self._parse_record, batch)
        return items

    @abstractmethod
    def _parse_record(self, record: str) -> T:
        """Return the item that *record* stands for."""


class List(Collection[str]):
    """A Redis list, whose elements are found by position."""

    type_name = LIST

    def __iter__(self) -> Iterator[str]:
        """Yield the elements from the first on, reading a few at a time."""
        for begin in range(0, len(self), LEAF_RECORDS_MAX):
            yield from self.range_without_memory_charge(begin, begin + LEAF_RECORDS_MAX)

    def __reversed__(self) -> Iterator[str]:
        """Yield the elements in reverse order."""
        for end in range(len(self), 0, -LEAF_RECORDS_MAX):
            yield from reversed(
                self.range_without_memory_charge(max(0, end - LEAF_RECORDS_MAX), end)
            )

    def splice(self, begin: int, end: int, elements: Iterable[str] = ()) -> None:
        """
        Replace the elements at the positions ``begin:end`` with *elements*.

        As in a slice, the positions may lie beyond the end of the list.
        """
        count = self._tree.header.record_count
        if not begin <= end <= count:
            end = min(max(begin, end), count)
            begin = min(begin, count)
        self._tree.splice(begin, end, [*map(self._encode, elements)])

    def pop_range(self, begin: int, end: int) -> list[str]:
        """Remove and return the elements at ``begin:end``. The range must lie within the list."""
        self._keyspace.add_command_cost(ELEMENT_COST * (end - begin))
        removed: list[str] = []
        self._tree.splice(begin, end, (), removed)
        return [*map(self._decode, removed)]

    @override
    def _parse_record(self, record: str) -> str:
        return self._decode(record)


class _IndexedCollection(Collection[T]):
    """
    A hash, set or sorted set: a collection whose items are found by field or member.

    The items are stored in the order of a checksum, which is the CRC-32 of the field or the member.
    """

    def update(self, items: Iterable[T]) -> int:
        """Add *items*, or replace those of the same field or member; return how many are new."""
        records = self._build_records(items)
        return len(records) - len(self._merge(records))

    def remove(self, members: Iterable[str]) -> int:
        """Remove the given members (or fields, in a hash); return how many were removed."""
        return len(self._merge(dict.fromkeys(map(self._sort_key, members))))

    def remove_batch(self, batch: Iterable[Iterable[str]]) -> list[int]:
        """Do what :meth:`remove` does for each item of *batch*, but change each leaf only once."""
        keys_per_command = [[*map(self._sort_key, members)] for members in batch]
        old = self._merge(dict.fromkeys(chain.from_iterable(keys_per_command)))
        return [
            sum(old.pop(sort_key, None) is not None for sort_key in sort_keys)
            for sort_keys in keys_per_command
        ]

    def update_batch(self, batch: Iterable[Iterable[T]]) -> list[int]:
        """Do what :meth:`update` does for each item of *batch*, but change each leaf only once."""
        records_per_command = [*map(self._build_records, batch)]
        records: dict[str, str] = {}
        for command_records in records_per_command:
            records |= command_records
        distinct_count = len({*chain.from_iterable(map(dict.values, records_per_command))})
        if len(records) < distinct_count:
            # A member was given two values. That aborts a WATCH, even if it ends up unchanged.
            self._tree.touch()
        existing = self._merge(records)
        counts = []
        for command_records in records_per_command:
            before = len(existing)
            existing |= command_records
            counts.append(len(existing) - before)
        return counts

    def scan(self, cursor: int, count: int) -> tuple[int, list[T]]:
        """
        Continue a scan at *cursor*; return the next cursor (0 at the end) and about *count* items.

        Items are stored in the order of their checksums, which never change, and a cursor is such a
        checksum. So an item that exists during the whole scan is returned exactly once.
        """
        tree = self._tree
        total = len(self)
        begin = min(total, tree.count_below(f"{cursor:08x}"))
        end = total
        cursor = 0
        # A collection with at most this many items is returned in one call, regardless of *count*.
        single_call_max = LEAF_RECORDS_MAX
        if (
            tree.header.characters > SCAN_CHARACTERS_MAX
            and self._keyspace.features.allows_large_requests
        ):
            count_max = SCAN_CHARACTERS_MAX * tree.header.record_count // tree.header.characters
            count = max(1, min(count, count_max))
            single_call_max = 0
        if total > max(single_call_max, begin + count):
            (last,) = tree.records(begin + count - 1, begin + count)
            checksum = last[:_CHECKSUM_DIGITS]
            end = tree.count_below(checksum + HIGHEST_CHARACTER)
            cursor = int(checksum, 16) + 1 if end < total else 0
        return cursor, self._parse_records(self._read_records(begin, end))

    def all(self) -> list[T]:
        """Return all items of a set or a hash, sorted bytewise by member or field."""
        self._keyspace.add_command_cost(ELEMENT_COST * len(self))
        records = self._read_records(0, len(self))
        records = sorted_in_chunks(records, _WITHOUT_CHECKSUM)
        return self._parse_records(records)

    def _sort_key(self, member: str) -> str:
        encoded = self._encode(member, is_field_or_member=True)
        return f"{crc32(encoded.encode('latin-1')):08x}{encoded}"

    @abstractmethod
    def _build_records(self, items: Iterable[T]) -> dict[str, str]:
        """Return the records that store *items*, by their sort keys."""

    def _merge(self, records: Mapping[str, str | None]) -> dict[str, str]:
        """Store *records*, deleting each key that maps to None; return the previous records."""
        return self._tree.merge(records)


class Set(_IndexedCollection[str]):
    """A Redis set."""

    type_name = "set"

    def __contains__(self, member: str) -> bool:
        """Return whether *member* is in the set."""
        return self._tree.get(self._sort_key(member)) is not None

    @override
    def _build_records(self, items: Iterable[str]) -> dict[str, str]:
        return {sort_key: sort_key for sort_key in map(self._sort_key, items)}

    @override
    def _parse_record(self, record: str) -> str:
        return self._decode(record[_CHECKSUM_DIGITS:])


class Hash(_IndexedCollection[tuple[str, str]]):
    """A Redis hash, whose items are pairs of a field and its value."""

    type_name = "hash"

    def get(self, field: str) -> str | None:
        """Return the value of *field*, if it has one."""
        record = self._tree.get(self._sort_key(field))
        if record is None:
            return None
        _, _, value = record.partition(TAB)
        return self._decode(value)

    @override
    def _build_records(self, items: Iterable[tuple[str, str]]) -> dict[str, str]:
        records = {}
        for field, value in items:
            sort_key = self._sort_key(field)
            records[sort_key] = f"{sort_key}{TAB}{self._encode(value)}"
        # As in Redis, this aborts a WATCH even if the fields already had these values.
        self._tree.touch()
        return records

    @override
    def _parse_record(self, record: str) -> tuple[str, str]:
        self._keyspace.add_command_cost(2 * ELEMENT_COST)
        field, _, value = record[_CHECKSUM_DIGITS:].partition(TAB)
        return self._decode(field), self._decode(value)


class SortedSet(_IndexedCollection[tuple[str, float]]):
    """A Redis sorted set. Members are ordered by score, then by their bytes. No score is NaN."""

    type_name = "zset"

    def score(self, member: str) -> float | None:
        """Return the score of *member*; None if it is not in the set."""
        record = self._tree.get(self._sort_key(member))
        return None if record is None else _decode_score(record[-_SCORE_DIGITS:])

    def rank(self, member: str) -> int | None:
        """Return the position of *member*; None if it is not in the set."""
        record = self._tree.get(self._sort_key(member))
        if record is None:
            return None
        # One checksum record for each member precedes the score index.
        return self._tree.count_below(_score_index_record(record)) - len(self)

    def count_below(self, score: float, *, inclusive: bool = False) -> int:
        """Return how many members have a score below *score*, or equal to it if *inclusive*."""
        sort_key = _SCORE_INDEX_PREFIX + _encode_score(score)
        if inclusive:
            sort_key += HIGHEST_CHARACTER
        return self._tree.count_below(sort_key) - len(self)

    @override
    def range(self, begin: int, end: int) -> list[tuple[str, float]]:
        """Return the members at the positions from *begin* up to *end*, each with its score."""
        count = len(self)
        return self._parse_records(self._read_records(count + begin, count + min(end, count)))

    @override
    def _build_records(self, items: Iterable[tuple[str, float]]) -> dict[str, str]:
        records = {}
        for member, score in items:
            sort_key = self._sort_key(member)
            records[sort_key] = f"{sort_key}{TAB}{_encode_score(score)}"
        return records

    @override
    def _merge(self, records: Mapping[str, str | None]) -> dict[str, str]:
        old = self._tree.merge(records, flush=False)
        score_index = dict.fromkeys(map(_score_index_record, old.values()))
        for record in map(_score_index_record, filter(None, records.values())):
            score_index[record] = record
        self._tree.merge(score_index)
        return old

    @override
    def _parse_record(self, record: str) -> tuple[str, float]:
        self._keyspace.add_command_cost(3 * ELEMENT_COST)
        if not record.startswith(_SCORE_INDEX_PREFIX):
            record = _score_index_record(record)
        member = self._decode(record[1 + _SCORE_DIGITS :])
        return member, _decode_score(record[1 : 1 + _SCORE_DIGITS])


def _escape(encoded: str) -> str:
    for character, escaped in reversed(_ESCAPES):
        encoded = encoded.replace(character, escaped)
    return encoded


def _score_index_record(record: str) -> str:
    """
    Convert a sorted set's *record* into the form that sorts by score.

    That is, turn ``checksum member TAB score`` into ``"s" score member``.
    """
    member = record[_CHECKSUM_DIGITS : -_SCORE_DIGITS - 1]
    return f"{_SCORE_INDEX_PREFIX}{record[-_SCORE_DIGITS:]}{member}"


def _encode_score(score: float) -> str:
    """
    Return *score* as 16 hexadecimal digits that sort in numerical order.

    These are the bits of the double, with some flipped. Negative zero becomes zero.
    """
    if score >= 0:
        return _DOUBLE.pack(-abs(score)).hex()
    return _DOUBLE.pack(score).translate(_INVERT_BITS).hex()


def _decode_score(digits: str) -> float:
    bits = bytes.fromhex(digits)
    if digits < "8":  # The highest bit is clear, so the score is negative.
        score: float = _DOUBLE.unpack(bits.translate(_INVERT_BITS))[0]
        return score
    negated_score: float = _DOUBLE.unpack(bits)[0]
    return -negated_score
