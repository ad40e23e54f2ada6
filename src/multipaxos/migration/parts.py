"""Values in parts that one request can carry: how each type is read, written and compared."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar, Self

from typing_extensions import override

from multipaxos.migration.store import Command, Store

PART_BYTES = 256 * 1024
"""A part is no larger, unless one element is."""
FIRST_ELEMENTS, ELEMENTS_MAX = 128, 1024
"""How many elements are read before their size is known, and how many afterwards."""


@dataclass(slots=True)
class Part(ABC):
    """Some of a key's value: these *texts*."""

    texts: list[bytes]

    overhead_bytes: ClassVar[int] = 0
    """About what a cluster's quota counts for each text, beside the text itself."""

    @abstractmethod
    def writes(self, key: bytes) -> list[Command]:
        """Return the commands that add this part to *key*."""

    @abstractmethod
    def question(self, key: bytes) -> Command:
        """Return the command whose reply shows whether *key* has this part."""

    def is_shown_by(self, reply: Any) -> bool:
        """Tell whether the *reply* to the question shows this part."""
        return bool(reply == self.texts)

    @property
    def size(self) -> int:
        """Its bytes."""
        return sum(map(len, self.texts))


class String(Part):
    """A whole string."""

    __slots__ = ()

    @override
    def writes(self, key: bytes) -> list[Command]:
        return [(b"SET", key, *self.texts, b"NX")]

    @override
    def question(self, key: bytes) -> Command:
        return b"MGET", key


@dataclass(slots=True)
class Elements(Part):
    """Elements of a collection, each with *width* texts. *start* is the number of those before."""

    start: int = 0

    width: ClassVar[int] = 1
    counter: ClassVar[bytes]
    """The command that counts all elements."""
    scanner: ClassVar[bytes]

    def __len__(self) -> int:
        """Return the number of its elements."""
        return len(self.texts) // self.width

    @classmethod
    def reading(cls, key: bytes, cursor: int, count: int) -> Command:
        """Return the command that reads about *count* elements from *cursor* on."""
        return cls.scanner, key, b"%d" % cursor, b"COUNT", b"%d" % count

    @classmethod
    def read(cls, reply: Any, cursor: int, count: int) -> tuple[Self, int]:  # noqa: ARG003
        """Return the elements in the *reply* to that command, and the next cursor: 0 at the end."""
        return cls(reply[1]), int(reply[0])

    @classmethod
    def all_of(cls, store: Store, key: bytes) -> Iterator[Part]:
        """Yield all parts of *key*. Redis may repeat an element, except of a list."""
        cursor, count = 0, FIRST_ELEMENTS
        while True:
            found, cursor = cls.read(store.ask(*cls.reading(key, cursor, count)), cursor, count)
            yield from found.split()
            if not cursor:
                return
            count = next_count(len(found), found.size)

    def split(self) -> Iterator[Self]:
        """Yield it in parts that are small enough, and not empty."""
        if len(self) > 1 and self.size > PART_BYTES:
            half = len(self) // 2
            yield from type(self)(self.texts[: half * self.width], self.start).split()
            yield from type(self)(self.texts[half * self.width :], self.start + half).split()
        elif self.texts:
            yield self


def next_count(count: int, size: int) -> int:
    """Return how many elements to read next, after *count* of them had *size* bytes."""
    return max(1, min(ELEMENTS_MAX, PART_BYTES * count // size)) if size else FIRST_ELEMENTS


class List(Elements):
    """Neighbouring elements of a list."""

    counter, scanner, overhead_bytes = b"LLEN", b"LRANGE", 3

    @classmethod
    @override
    def reading(cls, key: bytes, cursor: int, count: int) -> Command:
        return cls.scanner, key, b"%d" % cursor, b"%d" % (cursor + count - 1)

    @classmethod
    @override
    def read(cls, reply: Any, cursor: int, count: int) -> tuple[Self, int]:
        return cls(reply, cursor), cursor + count if len(reply) == count else 0

    @override
    def writes(self, key: bytes) -> list[Command]:
        return [(b"RPUSH", key, *self.texts)]

    @override
    def question(self, key: bytes) -> Command:
        return self.reading(key, self.start, len(self))


class Set(Elements):
    """Members of a set."""

    counter, scanner, overhead_bytes = b"SCARD", b"SSCAN", 12

    @override
    def writes(self, key: bytes) -> list[Command]:
        return [(b"SADD", key, *self.texts)]

    @override
    def question(self, key: bytes) -> Command:
        return b"SMISMEMBER", key, *self.texts

    @override
    def is_shown_by(self, reply: Any) -> bool:
        return bool(reply == [1] * len(self))


class Hash(Elements):
    """Fields of a hash, each followed by its value."""

    counter, scanner, width, overhead_bytes = b"HLEN", b"HSCAN", 2, 6

    @override
    def writes(self, key: bytes) -> list[Command]:
        return [(b"HSET", key, *self.texts)]

    @override
    def question(self, key: bytes) -> Command:
        return b"HMGET", key, *self.texts[::2]

    @override
    def is_shown_by(self, reply: Any) -> bool:
        return bool(reply == self.texts[1::2])


class SortedSet(Elements):
    """Members of a sorted set, each followed by its score."""

    counter, scanner, width, overhead_bytes = b"ZCARD", b"ZSCAN", 2, 25

    @override
    def writes(self, key: bytes) -> list[Command]:
        return [(b"ZADD", key, *reversed(self.texts))]

    @override
    def question(self, key: bytes) -> Command:
        return b"ZMSCORE", key, *self.texts[::2]

    @override
    def is_shown_by(self, reply: Any) -> bool:
        # Versions of Redis spell the same score with different numbers of digits.
        are_all_there = type(reply) is list and None not in reply
        return are_all_there and [*map(float, reply)] == [*map(float, self.texts[1::2])]


COLLECTIONS: dict[bytes, type[Elements]] = {
    b"list": List,
    b"set": Set,
    b"hash": Hash,
    b"zset": SortedSet,
}
"""By what TYPE calls them."""
