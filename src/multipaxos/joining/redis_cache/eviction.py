"""Keeps a database of ``redis_url`` within its size. An oversized value goes first."""

from collections.abc import Iterator
from heapq import nlargest
from math import ceil

from multipaxos.joining.eviction_policy import (
    EXTRA_EVICTION_FRACTION,
    KEYS_PER_ROUND_MAX,
    CacheUsage,
    draw_victims,
)
from multipaxos.joining.redis_cache.claims import check_unclaimed, run_unless_claimed
from multipaxos.joining.redis_cache.proxy_connection import Pipeline
from multipaxos.machines.keyspace.quota import ENTRY_BYTES

PAUSE_SECONDS_MIN = 0.2
"""The time between two checks of a cache whose size changes."""
PAUSE_SECONDS_MAX = 2.5
"""The pause doubles up to this while the size stays the same, because each check costs traffic."""
STRING_BYTES_MAX = 22 * 2**20
"""What the quota charges for the largest binary string."""
SAMPLE_KEYS = 64
EXPLAINED_FRACTION_MIN = 2 / 3
"""If typical keys account for less of a cache's size than this, it may hold an oversized value."""
MEASURED_KEYS_PER_SCAN = 1000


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

        victims, _, self._cursor = draw_victims(
            lambda *command: pipeline(command)[0],
            usage,
            bytes_max=self._bytes_max,
            cursor=self._cursor,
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
