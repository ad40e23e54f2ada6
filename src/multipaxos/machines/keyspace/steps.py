"""Helps KEYS and SCAN to work in short steps, so that the server can serve others in between."""

from bisect import bisect_left
from collections.abc import Collection, Generator, Iterable, Iterator
from itertools import islice
from typing import TypeAlias, TypeVar
from zlib import crc32

from multipaxos.machines.keyspace.entries import Entries

T = TypeVar("T")

Steps: TypeAlias = Generator[None, None, T]
"""
A generator that does long work in short steps. It yields after each step, so that its caller can
pause it, and returns the result at the end.
"""

KEYS_TOGETHER = 1000
"""How many keys are visited in one step, which then takes less than a millisecond."""
SORTED_TOGETHER = 4000
"""The approximate number of keys sorted in one step."""
SAMPLED = 100
"""
The number of input strings per sample that :func:`in_order` takes.

That function uses the samples to split its input into parts of similar size.
"""
GROUP_BITS = 12
"""
The number of leading bits of a key's checksum that choose its group in :class:`ScanOrder`.

With a million keys, each group has about 250.
"""


def within(part: range | None, keys: Iterable[str]) -> Iterable[str]:
    """
    Return those *keys* whose checksums are in the range *part*; all of them if it is None.

    SCAN visits keys in the order of their checksums. That order does not change when keys are added
    or deleted, so a scan finds every key that exists throughout.
    """
    return keys if part is None else [key for key in keys if crc32(key.encode()) in part]


class ScanOrder:
    """
    An index of a database's keys by checksum, which is the order in which SCAN visits them.

    It starts with the keys of one state, and the keys of all later commands are added to it. Keys
    are never removed, so it also has keys that were deleted meanwhile.
    """

    def __init__(self, state: Entries) -> None:
        """Begin with the keys of *state*. They are not indexed until :meth:`complete` runs."""
        self._state = state
        self._groups: list[list[str]] = [[] for _ in range(2**GROUP_BITS)]
        """The keys, grouped by the leading bits of their checksums."""
        self._left: Iterator[str] | None = iter(state)
        """The keys of the initial state that are not in their groups yet; None once all are."""
        self._later: set[str] = set()
        """The keys that were added, and that the initial state did not have."""
        self._named = 0
        """How many keys were passed to :meth:`add`, counting repetitions."""

    @property
    def is_outgrown(self) -> bool:
        """Whether the index may hold enough deleted keys to be worth rebuilding."""
        return self._named > len(self._state) + KEYS_TOGETHER

    def add(self, keys: Collection[str]) -> None:
        """Record *keys* that were set, or may have been."""
        self._named += len(keys)
        new = [key for key in keys if key not in self._state and key not in self._later]
        self._later.update(new)
        self._put(new)

    def complete(self) -> Steps[None]:
        """Put all keys into their groups, in steps. Several scans may share this work."""
        while self._left is not None:
            keys = list(islice(self._left, KEYS_TOGETHER))
            self._put(keys)
            if not keys:
                self._left = None
            yield

    def between(self, part: range) -> list[list[str]]:
        """Return the groups that hold all keys whose checksums are in the range *part*."""
        shift = 32 - GROUP_BITS
        return self._groups[part.start >> shift : (part.stop - 1 >> shift) + 1]

    def _put(self, keys: Iterable[str]) -> None:
        groups, shift = self._groups, 32 - GROUP_BITS
        for key in keys:
            groups[crc32(key.encode()) >> shift].append(key)


def in_order(texts: list[str]) -> Steps[list[str]]:
    """
    Sort *texts* in steps, and return a new list. The original list is emptied.

    First the list is cut into chunks, and each chunk is sorted. Then, for each range of values, the
    items in that range are collected from all chunks and sorted. The ranges are chosen from a
    sample of the input (Shi and Schaeffer, Parallel sorting by regular sampling, 1992).
    """
    samples = sorted(texts[::SAMPLED])
    borders = ["", *samples[SORTED_TOGETHER // SAMPLED :: SORTED_TOGETHER // SAMPLED]]
    # Shrink the lists gradually: freeing a million strings at once would also take too long.
    runs = []
    while texts:
        runs.append(sorted(texts[-SORTED_TOGETHER:]))
        del texts[-SORTED_TOGETHER:]
        yield
    parts = []
    while borders:
        border = borders.pop()
        part: list[str] = []
        for run in runs:
            begin = bisect_left(run, border)
            part += run[begin:]
            del run[begin:]
        parts.append(sorted(part))
        yield
    ordered: list[str] = []
    while parts:
        ordered += parts.pop()
        yield
    return ordered
