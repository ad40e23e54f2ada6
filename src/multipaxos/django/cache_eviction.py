"""
Keeps the cache within its size, and clears it. Both touch only keys with the cache's prefix.

The writers evict, so a cache at rest costs nothing, and writers cannot outrun eviction.
"""

from functools import partial
from random import SystemRandom

from multipaxos.client import Store
from multipaxos.client.lazy_store import LazyStore
from multipaxos.django import options
from multipaxos.django.stores import TIMEOUT_SECONDS
from multipaxos.joining.eviction import KEYS_PER_ROUND_MAX, CacheUsage, choose_victims

PREFIX = b"django-cache/"
CHECKS_PER_FILL = 256
"""On average, the size is checked this many times while the cache's size is written."""
BYTES_PER_CHECK_MAX = 2**18
"""Even with the smallest entries, one round can evict more than this."""
ROUNDS_MAX = 4
KEYS_PER_SCAN = 1000
"""Few enough that other requests hardly wait for a step of a scan."""

_random = SystemRandom()
"""Unlike a counter, chance also works for processes that write only once."""


def is_check_due(written_bytes: int) -> bool:
    """Return whether the writer of *written_bytes* should call :func:`evict`."""
    bytes_per_check = min(options.cache_bytes_max() / CHECKS_PER_FILL, BYTES_PER_CHECK_MAX)
    return _random.random() * bytes_per_check < written_bytes


def evict(store: LazyStore) -> int:
    """Delete entries if the database is too large, and return their number. Raises ClientError."""
    call = partial(store.call, timeout_seconds=TIMEOUT_SECONDS)
    bytes_max = options.cache_bytes_max()
    evicted_count = 0
    for _ in range(ROUNDS_MAX):
        size = store.size_bytes()
        if size <= bytes_max:
            break
        count = CacheUsage(size, store.size()).victim_count(bytes_max)
        _, victims = choose_victims(call, _random.getrandbits(32), count, PREFIX + b"*")
        if victims:
            evicted_count += call("DEL", *victims)
    return evicted_count


def delete_matching(store: Store, pattern: bytes) -> int:
    """Delete the keys that match *pattern*, and return their number. Raises ClientError."""
    deleted_count = 0
    cursor = None
    while cursor != b"0":
        scan = ("SCAN", cursor or 0, "MATCH", pattern, "COUNT", KEYS_PER_SCAN)
        cursor, keys = store.call(*scan, timeout_seconds=TIMEOUT_SECONDS)
        if keys:
            deleted_count += store.delete(*keys, timeout_seconds=TIMEOUT_SECONDS)
    return deleted_count


def delete_keys(store: Store, keys: list[bytes]) -> None:
    """Delete any number of *keys*. Raises ClientError."""
    for start in range(0, len(keys), KEYS_PER_ROUND_MAX):
        store.delete(*keys[start : start + KEYS_PER_ROUND_MAX], timeout_seconds=TIMEOUT_SECONDS)
