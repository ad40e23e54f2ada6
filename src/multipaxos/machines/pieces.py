"""
Millions of words, a piece at a time.

No other thread runs during a call of a built-in. So even work in the background would hold up its
server if it joined, copied or hashed all the words of a long request in one call.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Self

from typing_extensions import override

PIECE_CHARACTERS, PIECE_WORDS = 2**18, 2**14
_SHARDS = 61
_BETWEEN_WORDS = b'","'


def pieces_of(words: Sequence[str]) -> Iterator[Sequence[str]]:
    """Yield all *words* in order, a few at a time. A long word is a piece by itself."""
    for start in range(0, len(words), PIECE_WORDS):
        some = words[start : start + PIECE_WORDS]
        if len(some) == 1 or sum(map(len, some)) <= PIECE_CHARACTERS:
            yield some
        else:
            yield from pieces_of(some[: len(some) // 2])
            yield from pieces_of(some[len(some) // 2 :])


def interruptible(words: Sequence[str]) -> Iterator[str]:
    """Iterate over *words*, so that other threads can run even while a built-in consumes them."""
    starts = range(0, len(words), PIECE_WORDS)
    return chain.from_iterable(words[at : at + PIECE_WORDS] for at in starts)


def count_words(text: bytes) -> int:
    """Return about how many words the commands in the JSON *text* have."""
    if len(text) <= PIECE_CHARACTERS:
        return text.count(_BETWEEN_WORDS)
    starts = range(0, len(text), PIECE_CHARACTERS)
    return sum(text.count(_BETWEEN_WORDS, at, at + PIECE_CHARACTERS) for at in starts)


class ManyKeys(tuple[str, ...]):  # noqa: SLOT001 - a tuple can have no further slots
    """Keys in order, each once, and quick to look up. One table would take too long to grow."""

    _shards: list[dict[str, None]]

    def __new__(cls, keys: Iterable[str]) -> Self:
        """Leave out the repetitions in *keys*."""
        shards, distinct = [dict[str, None]() for _ in range(_SHARDS)], []
        for key in keys:
            if key not in (shard := shards[hash(key) % _SHARDS]):
                shard[key] = None
                distinct.append(key)
        many = super().__new__(cls, interruptible(distinct))
        many._shards = shards
        return many

    @override
    def __contains__(self, key: object) -> bool:
        return key in self._shards[hash(key) % _SHARDS]

    def isdisjoint(self, keys: Iterable[str]) -> bool:
        """Tell whether it has none of *keys*."""
        return not any(map(self.__contains__, keys))


def among(keys: Iterable[str], wanted: Collection[str]) -> list[str]:
    """Return those *keys* that are *wanted*, without a look at each of many."""
    if type(keys) is ManyKeys:
        keys, wanted = wanted, keys
    return [*filter(wanted.__contains__, keys)]
