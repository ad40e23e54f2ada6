"""
Processes requests with millions of arguments in small chunks.

A built-in function of Python holds the GIL until it returns. So even a background thread would
stall its server if it joined, copied or hashed all the arguments of a large request in one call.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain
from typing import Any, Self, TypeVar

from typing_extensions import override

T = TypeVar("T")

CHUNK_CHARACTERS = 2**18
CHUNK_ITEMS = 2**14
_SHARD_COUNT = 61
_JSON_CHUNK_BYTES = 2**16
_ARGUMENT_SEPARATOR = b'","'


def chunks_of(arguments: Sequence[str]) -> Iterator[Sequence[str]]:
    """Yield all *arguments* in order, in short slices. A very long argument gets its own slice."""
    for start in range(0, len(arguments), CHUNK_ITEMS):
        chunk = arguments[start : start + CHUNK_ITEMS]
        if len(chunk) == 1 or sum(map(len, chunk)) <= CHUNK_CHARACTERS:
            yield chunk
        else:
            yield from chunks_of(chunk[: len(chunk) // 2])
            yield from chunks_of(chunk[len(chunk) // 2 :])


def interruptible(arguments: Sequence[str]) -> Iterator[str]:
    """Iterate over *arguments* in slices, so that other threads can run between the slices."""
    starts = range(0, len(arguments), CHUNK_ITEMS)
    return chain.from_iterable(arguments[start : start + CHUNK_ITEMS] for start in starts)


def sorted_in_chunks(
    items: Collection[T], key: Callable[[T], Any] | None = None, *, reverse: bool = False
) -> list[T]:
    """
    Sort like ``sorted``, but let other threads run meanwhile if there are many *items*.

    >>> sorted_in_chunks(["b", "A", "c"], str.lower, reverse=True)
    ['c', 'b', 'A']
    """
    if len(items) <= CHUNK_ITEMS:
        return sorted(items, key=key, reverse=reverse)  # type: ignore[type-var, arg-type]
    unsorted: list[Any] = [*items]
    if key is not None:
        # Sort the positions, so that *key* is called once for each item.
        sort_keys = [key(item) for item in unsorted]
        unsorted = [*range(len(sort_keys))]
        key = sort_keys.__getitem__  # type: ignore[assignment]
    starts = range(0, len(unsorted), 2 * CHUNK_ITEMS)
    chunks = [
        sorted(unsorted[start : start + starts.step], key=key, reverse=reverse) for start in starts
    ]
    merged = merge(*chunks, key=key, reverse=reverse)
    if key is None:
        return [*merged]
    items_by_position = [*items]
    return [*map(items_by_position.__getitem__, merged)]


def count_arguments(text: bytes) -> int:
    """Estimate how many strings the commands in the JSON *text* contain."""
    if len(text) <= _JSON_CHUNK_BYTES:
        return text.count(_ARGUMENT_SEPARATOR)
    return sum(chunk.count(_ARGUMENT_SEPARATOR) for chunk in chunks_with_quotes(text))


def chunks_with_quotes(text: bytes) -> Iterator[bytes]:
    """
    Yield slices of the JSON *text* that together contain all its quotation marks.

    This lets the caller count the separators between strings without searching all of *text*. The
    middle of each long string is skipped by finding the next quotation mark, which is ten times as
    fast as searching for a separator.
    """
    end = 0
    while (start := text.find(b'"', end)) >= 0:
        end = start + _JSON_CHUNK_BYTES
        yield text[start:end]


class ShardedKeySet:
    """
    A set of keys that is spread over several hash tables.

    A single table with millions of keys would hold the GIL for too long each time it grows.
    """

    def __init__(self) -> None:
        self._shards = [dict[str | None, None]() for _ in range(_SHARD_COUNT)]

    def __contains__(self, key: object) -> bool:
        return key in self._shards[hash(key) % _SHARD_COUNT]

    def add(self, key: str | None) -> bool:
        """Add *key*, and return whether it is new."""
        shard = self._shards[hash(key) % _SHARD_COUNT]
        is_new = key not in shard
        shard[key] = None
        return is_new


class IndexedKeyTuple(tuple[str, ...]):  # noqa: SLOT001 - a tuple can have no further slots
    """A tuple of distinct keys, for which ``in`` is as quick as for a set."""

    _key_set: ShardedKeySet

    def __new__(cls, keys: Iterable[str]) -> Self:
        """Make a tuple of *keys* in their order, without repetitions."""
        seen = ShardedKeySet()
        instance = super().__new__(cls, interruptible([*filter(seen.add, keys)]))
        instance._key_set = seen
        return instance

    @override
    def __contains__(self, key: object) -> bool:
        return key in self._key_set

    def isdisjoint(self, keys: Iterable[str]) -> bool:
        """Return whether none of *keys* is in this tuple."""
        return not any(map(self.__contains__, keys))


def intersect_keys(keys: Iterable[str], wanted: Collection[str]) -> list[str]:
    """
    Return those *keys* that are also in *wanted*.

    If *keys* is an :class:`IndexedKeyTuple`, iterate over *wanted*, which is usually far shorter.
    """
    if type(keys) is IndexedKeyTuple:
        keys, wanted = wanted, keys
    return [*filter(wanted.__contains__, keys)]


class MeasuredRequest(tuple[str, ...]):  # noqa: SLOT001 - a tuple can have no further slots
    """A large request that carries its own size, so that the event loop need not count it."""

    characters: int
    """The total number of characters in its name and arguments."""
    json_bytes: int
    """The number of bytes that it takes as JSON."""

    @override
    def __iter__(self) -> Iterator[str]:
        return interruptible(self)


def count_characters(command: tuple[str, ...]) -> int:
    """Return the total number of characters in the name and arguments of *command*."""
    return command.characters if isinstance(command, MeasuredRequest) else sum(map(len, command))
