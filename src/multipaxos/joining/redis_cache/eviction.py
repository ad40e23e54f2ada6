"""
Chooses and deletes keys, to keep a database that serves as a cache within its size.

Eviction takes only ordinary commands. So the cluster knows nothing of caches, and eviction ends
with the last process that asks for it.
"""

from collections.abc import Callable, Iterable, Iterator, Sized
from heapq import nlargest
from math import ceil
from random import Random
from typing import Any, NamedTuple

from multipaxos.joining.redis_cache.claims import check_unclaimed, run_unless_claimed
from multipaxos.joining.redis_cache.proxy_connection import Pipeline
from multipaxos.machines.keyspace.quota import ENTRY_BYTES

PAUSE_SECONDS_MIN = 0.2
"""The time between two checks of a cache whose size changes."""
PAUSE_SECONDS_MAX = 2.5
"""The pause doubles up to this while the size stays the same, because each check costs traffic."""
KEYS_PER_ROUND_MAX = 8000
"""The most keys in one DEL. With far fewer, eviction could not keep up with many writers."""
EXTRA_EVICTION_FRACTION = 0.02
"""A round may delete this fraction of the keys beyond the excess, so that rounds are rare."""
STRING_BYTES_MAX = 22 * 2**20
"""What the quota charges for the largest binary string."""
SAMPLE_KEYS = 64
EXPLAINED_FRACTION_MIN = 2 / 3
"""If typical keys account for less of a cache's size than this, it may hold an oversized value."""
MEASURED_KEYS_PER_SCAN = 1000


class CacheUsage(NamedTuple):
    """The size of a database, as the quota charges it."""

    size: int = 0
    key_count: int = 0
    is_cluster_half_full: bool = False

    @property
    def value_bytes(self) -> int:
        """The size of the names and values, without the fixed charge for each key."""
        return self.size - self.key_count * ENTRY_BYTES

    def excess_keys(self, bytes_max: float) -> float:
        """Return how many keys of average size lie beyond *bytes_max*."""
        return self.key_count * (self.size - bytes_max) / self.size

    def victim_count(self, bytes_max: float) -> int:
        """Return how many keys one round should evict."""
        # Only half of the excess, because other processes evict at the same time.
        count = ceil(self.excess_keys(bytes_max) / 2 + EXTRA_EVICTION_FRACTION * self.key_count)
        return max(1, min(count, KEYS_PER_ROUND_MAX))


def charged_bytes(write: Iterable[Sized]) -> int:
    """Return about how much the quota charges for the key that the command *write* sets."""
    return ENTRY_BYTES + sum(map(len, write))


def choose_victims(
    call: Callable[..., Any], cursor: int, count: int, pattern: bytes = b"*"
) -> tuple[int, list[bytes]]:
    """Return the next cursor, and up to *count* keys in random order. *call* runs a command."""
    next_cursor, keys = call("SCAN", cursor, "MATCH", pattern, "COUNT", count)
    # Earlier rounds have left the keys unevenly spread, so SCAN may return far too many.
    return int(next_cursor), Random(cursor).sample(keys, min(count, len(keys)))


class Evictor:
    """Keeps *database* near *bytes_max*. It scans for victims from *cursor* on."""

    def __init__(self, *, database: int, bytes_max: float, cursor: int) -> None:
        self._database = database
        self._bytes_max = bytes_max
        self._cursor = cursor
        self._last_usage: CacheUsage | None = None
        self.pause_seconds = PAUSE_SECONDS_MIN
        """How long to wait after a round that has found the database small enough."""

    def evict_some(self, pipeline: Pipeline) -> int | None:
        """
        Delete some keys, and return their number; None if the database is small enough.

        Raises ConfigError if the database is claimed.
        """
        usage = self._read_usage(pipeline)
        self._adjust_pause(usage)
        excess_bytes = usage.size - self._bytes_max
        if excess_bytes <= 0:
            return None
        check_unclaimed(pipeline, self._database)

        # A busy server is slow to SCAN many small keys, and the other databases need free space.
        excess_keys = usage.excess_keys(self._bytes_max)
        is_far_behind = excess_bytes > max(self._bytes_max, STRING_BYTES_MAX)
        if is_far_behind and excess_keys > KEYS_PER_ROUND_MAX and usage.is_cluster_half_full:
            return usage.key_count if run_unless_claimed(pipeline, ("FLUSHDB",)) else 0

        self._cursor, victims = choose_victims(
            lambda *command: pipeline(command)[0], self._cursor, usage.victim_count(self._bytes_max)
        )
        if victims and self._may_hold_oversized_key(pipeline, usage, victims[:SAMPLE_KEYS]):
            victims = self._find_oversized_keys(pipeline, usage) or victims
            if self._read_usage(pipeline).size <= self._bytes_max:
                return None  # Another replica has evicted enough during the search.
        return _delete(pipeline, victims)

    def _adjust_pause(self, usage: CacheUsage) -> None:
        if usage == self._last_usage:
            self.pause_seconds = min(2 * self.pause_seconds, PAUSE_SECONDS_MAX)
        else:
            self.pause_seconds = PAUSE_SECONDS_MIN
        self._last_usage = usage

    def _read_usage(self, pipeline: Pipeline) -> CacheUsage:
        (info,) = pipeline(("INFO", "keyspace", "memory", "multipaxos"))
        fields = dict(line.split(":", 1) for line in info.decode().splitlines() if ":" in line)
        if f"db{self._database}" not in fields:
            return CacheUsage()
        keys_field, _, _ = fields[f"db{self._database}"].partition(",")
        return CacheUsage(
            size=int(fields[f"database_{self._database}_bytes"]),
            key_count=int(keys_field.removeprefix("keys=")),
            is_cluster_half_full=int(fields["used_memory_dataset"]) > int(fields["maxmemory"]) / 2,
        )

    def _may_hold_oversized_key(
        self, pipeline: Pipeline, usage: CacheUsage, sample: list[bytes]
    ) -> bool:
        """Judge by a *sample*, because measuring all keys could not keep up with the writers."""
        if usage.value_bytes <= self._bytes_max:
            return False
        *sizes, largest = sorted(size for _, size in _measure(pipeline, sample))
        # The largest key is left out, because it could make the estimate far too high.
        estimate = usage.key_count * (ENTRY_BYTES + sum(sizes) / len(sample))
        return self._is_oversized(largest) or estimate < EXPLAINED_FRACTION_MIN * usage.size

    def _find_oversized_keys(self, pipeline: Pipeline, usage: CacheUsage) -> list[bytes]:
        """
        Return the keys to evict first, so that a value that cannot fit does not displace the rest.

        The search ends once the unmeasured keys would fit into the cache together, because none of
        them can then be larger than the cache.
        """
        unmeasured_bytes = usage.value_bytes
        ordinary_bytes = 0
        sizes: dict[bytes, int] = {}
        oversized: list[bytes] = []
        for key, size in _measure_all(pipeline):
            sizes[key] = size
            unmeasured_bytes -= size
            if self._is_oversized(size):
                oversized.append(key)
            else:
                ordinary_bytes += size
            is_overfull_anyway = ordinary_bytes > 2 * self._bytes_max
            if unmeasured_bytes <= self._bytes_max or is_overfull_anyway:
                return oversized
        # The keys do not explain the size, perhaps because the oversized value is being replaced.
        few = ceil(EXTRA_EVICTION_FRACTION * len(sizes))
        return oversized or nlargest(few, sizes, key=sizes.__getitem__)

    def _is_oversized(self, size: int) -> bool:
        # Half, because a binary value is charged more than its length.
        return size > self._bytes_max / 2


def _measure_all(pipeline: Pipeline) -> Iterator[tuple[bytes, int]]:
    cursor = None
    while cursor != b"0":
        ((cursor, keys),) = pipeline(("SCAN", cursor or 0, "COUNT", MEASURED_KEYS_PER_SCAN))
        yield from _measure(pipeline, keys)


def _measure(pipeline: Pipeline, keys: list[bytes]) -> list[tuple[bytes, int]]:
    """Return each of *keys* with the length of its name and its value."""
    sizes = pipeline(*(("MEMORY", "USAGE", key) for key in keys))
    return [(key, size or 0) for key, size in zip(keys, sizes, strict=True)]


def _delete(pipeline: Pipeline, keys: list[bytes]) -> int:
    results = run_unless_claimed(pipeline, ("DEL", *keys)) if keys else None
    return int(results[0]) if results else 0
