"""
Sends the cache's commands. Each function raises ClientError in an outage.

A small entry that ``add`` has made with a timeout may serve as a lock. It has a *marker*, a second
key with the same timeout, which tells eviction to spare it.
"""

import logging
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, TypeAlias

from multipaxos.client import CommandError, RefusedError
from multipaxos.client.sessions.request_state import RETRYABLE_CODES
from multipaxos.django.stores import store_of
from multipaxos.joining.eviction_policy import charged_bytes
from multipaxos.machines.pipelines import expect_result, pack_conditional_transaction
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce

PREFIX = b"django-cache/"
MARKER_PREFIX = PREFIX + b"#added/"
"""No entry begins with this, because its alias's LOCATION is percent-encoded."""
KEYS_PER_REQUEST = 500
KEYS_PER_DELETE = 1000
"""Few enough that other requests hardly wait for one deletion."""
BYTES_PER_REQUEST = 2**18
"""A request with several entries ends once it has this size, and then counts as large."""
SLOWEST_BYTES_PER_SECOND = 2**20
LOG_INTERVAL_SECONDS = 60.0

Write: TypeAlias = tuple[Any, ...]
"""A SET or a DEL of one key."""

cache_store = store_of("cache")
_logged = LogOnce(LOG_INTERVAL_SECONDS)


def marker_of(name: bytes) -> bytes:
    """Return the marker of the entry *name*."""
    return MARKER_PREFIX + name.removeprefix(PREFIX)


def entry_of(key: bytes) -> bytes:
    """Return the entry that *key* marks, or else *key*."""
    return PREFIX + key.removeprefix(MARKER_PREFIX) if key.startswith(MARKER_PREFIX) else key


def write_or_delete(writes: list[Write]) -> bool:
    """Return whether the cluster, which may be full, takes *writes*. If not, delete their keys."""
    timeout_seconds = None
    if (size := sum(map(charged_bytes, writes))) > BYTES_PER_REQUEST:
        # A large write needs longer, so a small write finds out whether there is an outage.
        _write_nothing()
        timeout_seconds = cache_store.timeout_seconds + size / SLOWEST_BYTES_PER_SECOND
    try:
        if len(writes) == 1:
            cache_store.call(*writes[0], timeout_seconds=timeout_seconds)
        else:
            cache_store.transaction({}, *writes, timeout_seconds=timeout_seconds)
    except (CommandError, RefusedError) as error:
        if isinstance(error, RefusedError) and error.code in RETRYABLE_CODES:
            raise  # The cluster has not answered in time.
        delete_entries([write[1] for write in writes])
        log_rarely(logging.WARNING, "the cluster refuses a set of the cache: %s", error)
        return False
    return True


def call_if_exists(name: str, key: Any, *arguments: Any) -> Any:
    """Return the result or Failure of the command *name*, or None if *key* is missing."""
    exists = expect_result(("EXISTS", key), 1)
    results = cache_store.call(*pack_conditional_transaction([exists], [(name, key, *arguments)]))
    return None if results is None else results[0]


def delete_entries(names: Sequence[bytes]) -> int:
    """Delete any number of entries with their markers, and return how many have existed."""
    deleted_count = 0
    for start in range(0, len(names), KEYS_PER_DELETE):
        batch = names[start : start + KEYS_PER_DELETE]
        counts = cache_store.transaction({}, ("DEL", *batch), ("DEL", *map(marker_of, batch)))
        assert counts is not None, "it has no condition"
        deleted_count += counts[0]
    return deleted_count


def delete_matching(pattern: bytes) -> int:
    """Delete the entries that match *pattern*, and return their number."""
    deleted_count = 0
    names = cache_store.scan(pattern)
    while batch := [*islice(names, KEYS_PER_DELETE)]:
        deleted_count += delete_entries(batch)
    # The scan misses entries whose deletion by somebody else still waits for local copies.
    _write_nothing()
    return deleted_count


def _write_nothing() -> None:
    """Wait as any write does: for a majority, and until no local copy predates an earlier write."""
    cache_store.delete(PREFIX)


def batches(writes: list[Write]) -> Iterator[list[Write]]:
    """Divide *writes* into requests."""
    batch: list[Write] = []
    batch_bytes = 0
    for write in writes:
        batch.append(write)
        batch_bytes += charged_bytes(write)
        if len(batch) == KEYS_PER_REQUEST or batch_bytes >= BYTES_PER_REQUEST:
            yield batch
            batch = []
            batch_bytes = 0
    if batch:
        yield batch


def log_rarely(level: int, template: str, *arguments: object) -> None:
    """Log a message at most once a minute. It must name no key, which can be a session's id."""
    if _logged.is_due(template):
        log.log(level, template, *arguments)
