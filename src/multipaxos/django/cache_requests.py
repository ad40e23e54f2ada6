"""Sends the cache's commands through its circuit breaker, and lets its writers evict."""

import logging
from collections.abc import Iterator
from math import inf
from typing import Any, TypeAlias

from multipaxos.client import ClientError, CommandError, RefusedError
from multipaxos.django.cache_copies import cache_copies
from multipaxos.django.cache_eviction import PREFIX, evict, is_check_due
from multipaxos.django.circuit_breaker import breaker
from multipaxos.django.stores import TIMEOUT_SECONDS
from multipaxos.joining.eviction import charged_bytes
from multipaxos.machines.pipelines import expect_result, pack_conditional_transaction
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log

KEYS_PER_REQUEST = 500
BYTES_PER_REQUEST = 2**18
"""A request with several entries ends once it has this size, and then counts as large."""
SLOWEST_BYTES_PER_SECOND = 2**20
LOG_INTERVAL_SECONDS = 60.0

Write: TypeAlias = tuple[Any, ...]
"""A SET or a DEL of one key."""

_logged_at: dict[str, float] = {}


def read(*command: str | bytes) -> Any:
    """Return the result of *command*, or None during an outage."""
    if breaker.is_open:
        return None
    try:
        return breaker.store.call(*command)
    except ClientError as error:
        breaker.open(error)
        return None


def read_values(names: list[bytes]) -> list[bytes | None]:
    """Return the stored value of each of *names*. It is None for a miss, as during an outage."""
    if not breaker.is_open:
        try:
            return cache_copies.get_many(names)
        except ClientError as error:
            breaker.open(error)
    return [None] * len(names)


def try_to_write(writes: list[Write]) -> bool:
    """Return whether all *writes* have succeeded. If not, their keys are deleted, now or later."""
    names = [write[1] for write in writes]
    if breaker.drop_if_open(names):
        return False
    try:
        refusal = _write_or_get_refusal(writes)
        if refusal:
            breaker.store.delete(*names)
            log_rarely(logging.WARNING, "the cluster refuses a set of the cache: %s", refusal)
    except ClientError as error:
        breaker.open(error, names)
        return False
    sometimes_evict(writes)
    return not refusal


def _write_or_get_refusal(writes: list[Write]) -> str:
    """Return why the cluster, which may be full, refuses the *writes*; empty if it takes them."""
    timeout_seconds = None
    if (size := sum(map(charged_bytes, writes))) > BYTES_PER_REQUEST:
        # A large write needs longer, so a small write finds out whether there is an outage.
        breaker.store.delete(PREFIX)
        timeout_seconds = TIMEOUT_SECONDS + size / SLOWEST_BYTES_PER_SECOND
    try:
        if len(writes) == 1:
            breaker.store.call(*writes[0], timeout_seconds=timeout_seconds)
        else:
            breaker.store.transaction({}, *writes, timeout_seconds=timeout_seconds)
    except (CommandError, RefusedError) as error:
        return str(error)
    return ""


def call(*command: Any) -> Any:
    """Return the result of *command*, which must not see a stale key. Raises ClientError."""
    breaker.wait_until_closed()
    return breaker.store.call(*command, timeout_seconds=TIMEOUT_SECONDS)


def call_if_exists(name: str, key: Any, *arguments: Any) -> Any:
    """Return the result or Failure of the command *name*, or None if *key* is missing."""
    exists = expect_result(("EXISTS", key), 1)
    results = call(*pack_conditional_transaction([exists], [(name, key, *arguments)]))
    return None if results is None else results[0]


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


def sometimes_evict(writes: list[Write]) -> None:
    """Check the cache's size, with a probability that grows with the size of *writes*."""
    if breaker.is_open or not is_check_due(sum(map(charged_bytes, writes))):
        return
    try:
        evicted_count = evict(breaker.store)
    except ClientError as error:
        breaker.open(error)
        return
    if evicted_count:
        log_rarely(logging.INFO, "the cache is full, and has just evicted %d keys", evicted_count)


def log_rarely(level: int, template: str, *arguments: object) -> None:
    """Log a message, unless one with this *template* was logged in the last minute."""
    if boot_seconds() >= _logged_at.get(template, -inf) + LOG_INTERVAL_SECONDS:
        _logged_at[template] = boot_seconds()
        log.log(level, template, *arguments)
