"""Lists the holders of locks and other leases, and their waiters, from the stored keys."""

from collections.abc import Mapping
from contextlib import suppress
from math import isfinite
from typing import Literal, NamedTuple

from multipaxos.machines.keyspace.lock_revocation import READERS_INFIX
from multipaxos.machines.keyspace.recipe_formats import WAITING_PREFIX
from multipaxos.recipes.leasing.lock_record import (
    parse_holder,
    parse_lease_fields,
)
from multipaxos.recipes.leasing.wait_queue import queue_entry_key, wait_queue_key
from multipaxos.recipes.locking.once_per_period import PERIOD_KEY_INFIX

Role = Literal["holds", "reads", "waits"]
"""The role "reads" means holding a read-write lock in shared mode."""


class Contender(NamedTuple):
    """The client *name* holds or awaits *key*, *since* a Unix time on its own clock, if known."""

    key: str
    name: str
    since: float | None
    role: Role


def list_contenders(values: Mapping[str, str]) -> list[Contender]:
    """Return the contenders in the stored *values*: by key, holders first, waiters in order."""
    holders = []
    waiters = []
    queue_suffix = wait_queue_key("")
    for key, value in values.items():
        # A periodic job marks each period with a key that looks like a held lock, but is none.
        if parse_holder(value) is not None and PERIOD_KEY_INFIX not in key:
            holders.append(_holder_or_reader(key, value))
        elif key.endswith(queue_suffix):
            waiters += _list_waiters(key.removesuffix(queue_suffix), value, values)
    return sorted(holders + waiters, key=lambda contender: contender.key)


def _holder_or_reader(key: str, value: str) -> Contender:
    name, since = _parse_name_and_time(value)
    lock_key, infix, _ = key.rpartition(READERS_INFIX)
    if infix:
        return Contender(lock_key, name, since, "reads")
    return Contender(key, name, since, "holds")


def _list_waiters(lock_key: str, queue_value: str, values: Mapping[str, str]) -> list[Contender]:
    waiters = []
    for waiter_id in queue_value.split():
        if entry := values.get(queue_entry_key(lock_key, waiter_id)):
            name, since = _parse_name_and_time(entry.removeprefix(WAITING_PREFIX))
            waiters.append(Contender(lock_key, name, since, "waits"))
    return waiters


def _parse_name_and_time(value: str) -> tuple[str, float | None]:
    # Any client may have written the value.
    with suppress(ValueError, LookupError, TypeError, OverflowError):
        since = float(parse_lease_fields(value)["since"])
        if isfinite(since):
            return parse_holder(value) or "", since
    return parse_holder(value) or "", None
