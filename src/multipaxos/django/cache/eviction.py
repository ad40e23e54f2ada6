"""
Keeps the cache within its size. It touches only keys with the cache's prefix.

The writers evict, so a cache at rest costs nothing, and writers cannot outrun eviction. A round
takes a random sample of the keys, and deletes all but the small entries that have a marker.
"""

import logging
from collections.abc import Collection
from random import SystemRandom
from typing import Any

from multipaxos.client import ClientError
from multipaxos.django import options
from multipaxos.django.cache.requests import (
    PREFIX,
    Write,
    cache_store,
    delete_entries,
    entry_of,
    log_rarely,
    marker_of,
)
from multipaxos.joining.eviction_policy import CacheUsage, charged_bytes, draw_victims
from multipaxos.machines.pipelines import expect_result, pack_conditional_transaction

CHECKS_PER_FILL = 256
"""On average, the size is checked this many times while the cache's size is written."""
BYTES_PER_CHECK_MAX = 2**18
"""Even with the smallest entries, one round can evict more than this."""
ROUNDS_MAX = 4
SPARED_VALUE_BYTES_MAX = 1024
SPARED_FRACTION_MAX = 1 / 2
"""While the spared entries and their markers take more of the cache, they are evicted too."""

_random = SystemRandom()
"""Unlike a counter, chance also works for processes that write only once."""


def sometimes_evict(writes: list[Write]) -> None:
    """Check the cache's size, with a probability that grows with the size of *writes*."""
    bytes_per_check = min(options.cache_bytes_max() / CHECKS_PER_FILL, BYTES_PER_CHECK_MAX)
    if _random.random() * bytes_per_check < sum(map(charged_bytes, writes)):
        try:
            evict()
        except ClientError as error:  # The writes have succeeded, and their caller must learn that.
            log_rarely(logging.WARNING, "the cache could not evict: %s", error)


def evict() -> None:
    """Delete entries if the database is too large. Raises ClientError."""
    bytes_max = options.cache_bytes_max()
    for _ in range(ROUNDS_MAX):
        size = cache_store.size_bytes()
        if size <= bytes_max:
            return
        log_rarely(logging.INFO, "the cache is full, and evicts entries")
        usage = CacheUsage(size, cache_store.size())
        cursor = _random.getrandbits(32)
        victims = draw_victims(
            cache_store.call, usage, bytes_max=bytes_max, cursor=cursor, pattern=PREFIX + b"*"
        )
        if victims.keys:
            # Their own number would mislead where earlier rounds have left only locks.
            _evict_from(victims.keys, SPARED_FRACTION_MAX * bytes_max * victims.fraction)


def _evict_from(sample: list[bytes], spared_bytes_max: float) -> None:
    """Delete the entries of *sample*, except the small marked ones if they take few bytes."""
    names = [*{entry_of(key) for key in sample}]
    markers = cache_store.call("MGET", *map(marker_of, names))
    marked = [name for name, marker in zip(names, markers, strict=True) if marker is not None]
    unmarked = {*names}.difference(marked)
    # A marked entry may since have been replaced by a large value, or be gone.
    lengths = _value_lengths(marked)
    spared = {name for name, length in lengths.items() if 0 < length <= SPARED_VALUE_BYTES_MAX}
    spared_keys = [key for key in sample if entry_of(key) in spared]
    spared_bytes = sum(charged_bytes([key]) + lengths.get(key, 0) for key in spared_keys)
    if spared_bytes > spared_bytes_max:
        log_rarely(
            logging.WARNING,
            "entries from cache.add take half of the cache, and are evicted even if they serve as "
            "locks: raise MULTIPAXOS_CACHE_MIB, or use cache.lock",
        )
        delete_entries(names)
        return
    _delete_unless_added(unmarked, {name: lengths[name] for name in lengths.keys() - spared})


def _value_lengths(names: list[bytes]) -> dict[bytes, int]:
    reads = [("STRLEN", name) for name in names]
    lengths = cache_store.transaction({}, *reads) if reads else None
    return dict(zip(names, lengths or (), strict=True))


def _delete_unless_added(unmarked: Collection[bytes], marked_lengths: dict[bytes, int]) -> None:
    """Delete these entries, unless one has become a lock since it was examined."""
    reads: dict[Any, int] = {("STRLEN", name): length for name, length in marked_lengths.items()}
    if unmarked:
        reads["EXISTS", *map(marker_of, unmarked)] = 0
    if reads:
        conditions = [expect_result(read, result) for read, result in reads.items()]
        delete: Any = ("DEL", *unmarked, *marked_lengths, *map(marker_of, marked_lengths))
        cache_store.call(*pack_conditional_transaction(conditions, [delete]))
