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

KEYS_PER_STEP = 1000
"""How many keys are visited in one step, which then takes less than a millisecond."""
KEYS_SORTED_PER_STEP = 4000
"""The approximate number of keys sorted in one step."""
SAMPLE_INTERVAL = 100
"""
The number of input strings per sample that :func:`sort_incrementally` takes.

That function uses the samples to split its input into parts of similar size.
"""
BUCKET_BITS = 12
"""
The number of leading bits of a key's checksum that choose its bucket in :class:`ScanIndex`.

With a million keys, each bucket has about 250.
"""


def filter_by_checksum(checksum_range: range | None, keys: Iterable[str]) -> Iterable[str]:
    """
    Return the *keys* whose checksums are in *checksum_range*; all keys if the range is None.

    SCAN visits keys in the order of their checksums. That order does not change when keys are added
    or deleted, so a scan finds every key that exists throughout.
    """
    if checksum_range is None:
        return keys
    return [key for key in keys if crc32(key.encode()) in checksum_range]


class ScanIndex:
    """
    An index of a database's keys by checksum, which is the order in which SCAN visits them.

    It starts with the keys of one state, and the keys of all later commands are added to it. Keys
    are never removed, so it also has keys that were deleted meanwhile.
    """

    def __init__(self, state: Entries) -> None:
        """Begin with the keys of *state*. They are not indexed until :meth:`build` runs."""
        self._state = state
        self._buckets: list[list[str]] = [[] for _ in range(2**BUCKET_BITS)]
        """The keys, grouped by the leading bits of their checksums."""
        self._unindexed_keys: Iterator[str] | None = iter(state)
        """The keys of the initial state that are not in their buckets yet; None once all are."""
        self._added_keys: set[str] = set()
        """The keys that were added, and that the initial state did not have."""
        self._add_count = 0
        """How many keys were passed to :meth:`add`, counting repetitions."""

    @property
    def needs_rebuild(self) -> bool:
        """Whether the index may hold enough deleted keys to be worth rebuilding."""
        return self._add_count > len(self._state) + KEYS_PER_STEP

    def add(self, keys: Collection[str]) -> None:
        """Record *keys* that were set, or may have been."""
        self._add_count += len(keys)
        new = [key for key in keys if key not in self._state and key not in self._added_keys]
        self._added_keys.update(new)
        self._put(new)

    def build(self) -> Steps[None]:
        """Put all keys into their buckets, in steps. Several scans may share this work."""
        while self._unindexed_keys is not None:
            keys = list(islice(self._unindexed_keys, KEYS_PER_STEP))
            self._put(keys)
            if not keys:
                self._unindexed_keys = None
            yield

    def buckets_in_range(self, checksum_range: range) -> list[list[str]]:
        """Return the buckets that hold all keys whose checksums are in *checksum_range*."""
        shift = 32 - BUCKET_BITS
        first = checksum_range.start >> shift
        last = (checksum_range.stop - 1) >> shift
        return self._buckets[first : last + 1]

    def _put(self, keys: Iterable[str]) -> None:
        buckets = self._buckets
        shift = 32 - BUCKET_BITS
        for key in keys:
            buckets[crc32(key.encode()) >> shift].append(key)


def sort_incrementally(strings: list[str]) -> Steps[list[str]]:
    """
    Sort *strings* in steps, and return a new list. The original list is emptied.

    First the list is cut into chunks, and each chunk is sorted. Then, for each range of values, the
    items in that range are collected from all chunks and sorted. The ranges are chosen from a
    sample of the input (Shi and Schaeffer, Parallel sorting by regular sampling, 1992).
    """
    samples = sorted(strings[::SAMPLE_INTERVAL])
    samples_per_step = KEYS_SORTED_PER_STEP // SAMPLE_INTERVAL
    pivots = ["", *samples[samples_per_step::samples_per_step]]
    # Shrink the lists gradually: freeing a million strings at once would also take too long.
    runs = []
    while strings:
        runs.append(sorted(strings[-KEYS_SORTED_PER_STEP:]))
        del strings[-KEYS_SORTED_PER_STEP:]
        yield
    partitions = []
    while pivots:
        pivot = pivots.pop()
        partition: list[str] = []
        for run in runs:
            begin = bisect_left(run, pivot)
            partition += run[begin:]
            del run[begin:]
        partitions.append(sorted(partition))
        yield
    ordered: list[str] = []
    while partitions:
        ordered += partitions.pop()
        yield
    return ordered
