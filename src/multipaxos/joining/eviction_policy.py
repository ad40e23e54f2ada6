"""
How much a cache evicts, and which keys it draws. Django's cache and ``redis_url``'s share this.

Eviction takes only ordinary commands. So the cluster knows nothing of caches, and eviction ends
with the last process that asks for it.
"""

from collections.abc import Callable, Iterable, Sized
from math import ceil
from random import Random
from typing import Any, NamedTuple

from multipaxos.machines.keyspace.quota import ENTRY_BYTES

KEYS_PER_ROUND_MAX = 8000
"""The most keys in one DEL. With far fewer, eviction could not keep up with many writers."""
EXTRA_EVICTION_FRACTION = 0.02
"""A round may delete this fraction of the keys beyond the excess, so that rounds are rare."""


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


def charged_bytes(write: Iterable[Sized]) -> int:
    """Return about how much the quota charges for the key that the command *write* sets."""
    return ENTRY_BYTES + sum(map(len, write))


class Victims(NamedTuple):
    """The keys that one round of eviction has drawn."""

    keys: list[bytes]
    fraction: float
    """Which fraction of the database was searched for them."""
    next_cursor: int


def draw_victims(
    call: Callable[..., Any],
    usage: CacheUsage,
    *,
    bytes_max: float,
    cursor: int,
    pattern: bytes = b"*",
) -> Victims:
    """Draw from a database that exceeds *bytes_max*, from *cursor* on. *call* runs a command."""
    # Only half of the excess, because other processes evict at the same time.
    wanted = ceil(usage.excess_keys(bytes_max) / 2 + EXTRA_EVICTION_FRACTION * usage.key_count)
    count = max(1, min(wanted, KEYS_PER_ROUND_MAX))
    next_cursor, found = call("SCAN", cursor, "MATCH", pattern, "COUNT", count)
    # Earlier rounds have left the keys unevenly spread, so SCAN may return far too many.
    keys = Random(cursor).sample(found, min(count, len(found)))
    return Victims(keys, count / max(count, usage.key_count), int(next_cursor))
