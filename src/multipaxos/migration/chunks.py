"""
Reads, writes and compares values for a migration between two Redis-compatible stores.

A value may be too large for one request, so it is handled as a sequence of chunks. Each chunk knows
the commands that write it, and the command that checks whether a key already has it.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from itertools import chain, islice
from typing import Any, ClassVar, Self

from typing_extensions import override

from multipaxos.migration.store_client import REFUSAL_ERRORS, Command, StoreClient

CHUNK_BYTES = 256 * 1024
"""The maximum size of a chunk, in bytes. Only a chunk with one element or string may be larger."""
FIRST_READ_ELEMENTS = 128
"""How many elements the first read of a collection asks for, while their size is unknown."""
ELEMENTS_MAX = 1024
"""The maximum number of elements that one read of a collection asks for."""
CHUNK_STRINGS_MAX = 2 * ELEMENTS_MAX
"""
The maximum number of strings in a chunk. A field and its value count as two strings. Only a chunk
that consists of a single stream entry may have more.
"""


@dataclass(slots=True)
class ValueChunk(ABC):
    """A key's whole value, or a chunk of it."""

    strings: list[bytes]
    """The strings that it consists of, such as the members of a set."""

    overhead_bytes: ClassVar[int] = 0
    """
    The estimated overhead of each string in ``strings``, in bytes. A multipaxos cluster counts it
    against its memory limit, in addition to the string's length.
    """

    @abstractmethod
    def write_commands(self, key: bytes) -> list[Command]:
        """Return the commands that add this chunk to *key*."""

    @abstractmethod
    def verify_command(self, key: bytes) -> Command:
        """Return the command whose reply shows whether *key* has this chunk."""

    def matches_reply(self, reply: Any) -> bool:
        """Return whether *reply* to :meth:`verify_command` shows that the key has this chunk."""
        return bool(reply == self.strings)

    @property
    def size(self) -> int:
        """The total length of its strings, in bytes."""
        return sum(map(len, self.strings))

    def halves(self) -> Sequence["ValueChunk"]:
        """Return two chunks that together make this chunk, or nothing if it cannot be divided."""
        return ()

    def is_small(self) -> bool:
        """Return whether this chunk is within CHUNK_STRINGS_MAX and CHUNK_BYTES."""
        return len(self.strings) <= CHUNK_STRINGS_MAX and self.size <= CHUNK_BYTES

    def split(self) -> Iterator["ValueChunk"]:
        """Yield non-empty chunks, made by halving until each is small or indivisible."""
        if not self.is_small() and (halves := self.halves()):
            for half in halves:
                yield from half.split()
        elif self.strings:
            yield self


class WholeString(ValueChunk):
    """A whole string."""

    __slots__ = ()

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"SET", key, *self.strings, b"NX")]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"MGET", key


@dataclass(slots=True)
class Substring(ValueChunk):
    """A chunk of a string that the source or the target refuses to transfer whole."""

    start: int
    """The offset of its first byte."""

    @classmethod
    def read_chunks(cls, store: StoreClient, key: bytes) -> Iterator[ValueChunk]:
        """Yield the string at *key* chunk by chunk."""
        start = 0
        while True:
            end = start + CHUNK_BYTES - 1
            text = store.execute(b"GETRANGE", key, b"%d" % start, b"%d" % end)
            if not text:
                return
            yield cls([text], start)
            start += len(text)

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"APPEND", key, *self.strings)]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"GETRANGE", key, b"%d" % self.start, b"%d" % (self.start + self.size - 1)

    @override
    def matches_reply(self, reply: Any) -> bool:
        return [reply] == self.strings


@dataclass(slots=True)
class CollectionChunk(ValueChunk):
    """Some elements of a list, a set, a hash or a sorted set."""

    start: int = 0
    """The index of its first element in the collection. Only a list needs it."""

    strings_per_element: ClassVar[int] = 1
    """The number of strings that make up one element. It is 2 for a hash: a field and its value."""
    length_command: ClassVar[bytes]
    """The command that counts all elements."""
    read_command: ClassVar[bytes]
    """The command that reads some of the elements."""

    def __len__(self) -> int:
        """Return the number of its elements."""
        return len(self.strings) // self.strings_per_element

    @classmethod
    def build_read(cls, key: bytes, cursor: int, count: int) -> Command:
        """Return the command that reads about *count* elements from *cursor* on."""
        return cls.read_command, key, b"%d" % cursor, b"COUNT", b"%d" % count

    @classmethod
    def parse_reply(cls, reply: Any, cursor: int, count: int) -> tuple[Self, int]:  # noqa: ARG003
        """
        Parse the reply to the command that :meth:`build_read` has built.

        Return the elements and the cursor for the next read. That cursor is 0 at the end.
        """
        return cls(reply[1]), int(reply[0])

    @classmethod
    def read_chunks(cls, store: StoreClient, key: bytes) -> Iterator[ValueChunk]:
        """Yield all chunks of *key*. A scan of a set or a hash may return an element twice."""
        cursor = 0
        count = FIRST_READ_ELEMENTS
        while True:
            reply, count = read_at_most(count, store, partial(cls.build_read, key, cursor))
            chunk, cursor = cls.parse_reply(reply, cursor, count)
            yield from chunk.split()
            if not cursor:
                return
            count = next_count(len(chunk), chunk.size)

    @override
    def halves(self) -> Sequence[ValueChunk]:
        half = len(self) // 2
        if not half:
            return ()
        middle = half * self.strings_per_element
        first = type(self)(self.strings[:middle], self.start)
        second = type(self)(self.strings[middle:], self.start + half)
        return first, second


def read_at_most(
    count: int, store: StoreClient, build_read: Callable[[int], Command]
) -> tuple[Any, int]:
    """
    Read *count* elements, or fewer if *store* refuses that many.

    *build_read* is a function that builds the command to read a given number of elements. Return
    the reply, and the number of elements that the successful command asked for.
    """
    while count > 1:
        with suppress(*REFUSAL_ERRORS):
            return store.execute(*build_read(count)), count
        count = max(1, count // 4)
    return store.execute(*build_read(1)), 1


def next_count(count: int, size: int) -> int:
    """
    Estimate how many elements the next read should ask for in order to fill one chunk.

    The previous read returned *count* elements, with a total of *size* bytes.
    """
    if not size:
        return FIRST_READ_ELEMENTS
    return max(1, min(ELEMENTS_MAX, CHUNK_BYTES * count // size))


class RangeChunk(CollectionChunk):
    """Elements that are read by their position. The cursor is the position of the next one."""

    @classmethod
    @override
    def build_read(cls, key: bytes, cursor: int, count: int) -> Command:
        return cls.read_command, key, b"%d" % cursor, b"%d" % (cursor + count - 1)

    @classmethod
    @override
    def parse_reply(cls, reply: Any, cursor: int, count: int) -> tuple[Self, int]:
        is_full = len(reply) == count * cls.strings_per_element
        next_cursor = cursor + count if is_full else 0
        return cls(reply, cursor), next_cursor


class ScanChunk(CollectionChunk):
    """Elements that have no position, and are read with HSCAN or SSCAN."""

    random_command: ClassVar[Command]
    """The name and options of the command that returns one random element. The key is left out."""

    @classmethod
    @override
    def read_chunks(cls, store: StoreClient, key: bytes) -> Iterator[ValueChunk]:
        """
        Yield all chunks of *key*.

        If a collection has few elements, a scan ignores COUNT and returns them all at once. If the
        elements are big, the server may refuse to send so large a reply. They are then sampled one
        by one at random, with SRANDMEMBER or HRANDFIELD, because there is no other way to get them.
        """
        chunks = super().read_chunks(store, key)
        try:
            first = [*islice(chunks, 1)]
        except REFUSAL_ERRORS:
            if store.execute(cls.length_command, key) > ELEMENTS_MAX:
                raise
            return cls._read_by_sampling(store, key)
        return chain(first, chunks)

    @classmethod
    def _read_by_sampling(cls, store: StoreClient, key: bytes) -> Iterator[ValueChunk]:
        """Sample random elements until each has been seen, and yield each once."""
        name, *options = cls.random_command
        digests: set[bytes] = set()
        while len(digests) < store.execute(cls.length_command, key):
            strings = store.execute(name, key, *options)
            if strings and (digest := blake2b(strings[0]).digest()) not in digests:
                digests.add(digest)
                yield cls(strings)


class ListChunk(RangeChunk):
    """Consecutive elements of a list."""

    length_command = b"LLEN"
    read_command = b"LRANGE"
    overhead_bytes = 3

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"RPUSH", key, *self.strings)]

    @override
    def verify_command(self, key: bytes) -> Command:
        return self.build_read(key, self.start, len(self))


class SetChunk(ScanChunk):
    """Members of a set."""

    length_command = b"SCARD"
    read_command = b"SSCAN"
    overhead_bytes = 12
    random_command = b"SRANDMEMBER", b"1"

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"SADD", key, *self.strings)]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"SMISMEMBER", key, *self.strings

    @override
    def matches_reply(self, reply: Any) -> bool:
        return bool(reply == [1] * len(self))


class HashChunk(ScanChunk):
    """Fields of a hash, each followed by its value."""

    length_command = b"HLEN"
    read_command = b"HSCAN"
    strings_per_element = 2
    overhead_bytes = 6
    random_command = b"HRANDFIELD", b"1", b"WITHVALUES"

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"HSET", key, *self.strings)]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"HMGET", key, *self.strings[::2]

    @override
    def matches_reply(self, reply: Any) -> bool:
        return bool(reply == self.strings[1::2])


class SortedSetChunk(RangeChunk):
    """Members of a sorted set, each followed by its score."""

    length_command = b"ZCARD"
    read_command = b"ZRANGE"
    strings_per_element = 2
    overhead_bytes = 25

    @classmethod
    @override
    def build_read(cls, key: bytes, cursor: int, count: int) -> Command:
        return *super().build_read(key, cursor, count), b"WITHSCORES"

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"ZADD", key, *reversed(self.strings))]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"ZMSCORE", key, *self.strings[::2]

    @override
    def matches_reply(self, reply: Any) -> bool:
        # Compare the scores as floats, because Redis versions format the same score differently.
        has_all_members = type(reply) is list and None not in reply
        return has_all_members and [*map(float, reply)] == [*map(float, self.strings[1::2])]


CHUNK_CLASSES: dict[bytes, type[CollectionChunk]] = {
    b"list": ListChunk,
    b"set": SetChunk,
    b"hash": HashChunk,
    b"zset": SortedSetChunk,
}
"""The class for each type of collection, by the name that Redis' TYPE returns."""
