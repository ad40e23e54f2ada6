"""Who holds what, and who waits, as the keys of the recipes tell it."""

from collections.abc import Mapping
from contextlib import suppress
from math import isfinite
from typing import Literal, NamedTuple

from multipaxos.machines.keyspace.lock_records import WAITING_PREFIX
from multipaxos.machines.keyspace.lock_revocation import READERS_INFIX
from multipaxos.recipes.leasing.lock_record import (
    parse_holder,
    parse_lease_fields,
    parse_lock_record,
)
from multipaxos.recipes.leasing.wait_queue import queue_entry_key, wait_queue_key
from multipaxos.recipes.locking.once_per_period import PERIOD_KEY_INFIX

Role = Literal["holds", "reads", "waits"]


class Contender(NamedTuple):
    """*name* has this *role* at *key*, *since* a Unix time on its own clock, if that is known."""

    key: str
    name: str
    since: float | None
    role: Role


def list_contenders(values: Mapping[str, str]) -> list[Contender]:
    """Return the claims that the *values* of keys show: by key, holders first, waiters in order."""
    holders, waiters = [], []
    for key, value in values.items():
        if parse_holder(value) is not None and PERIOD_KEY_INFIX not in key:
            lock_key, is_reader, _ = key.rpartition(READERS_INFIX)
            role: Role = "reads" if is_reader else "holds"
            holders.append(
                Contender(lock_key if is_reader else key, *_parse_name_and_time(value), role)
            )
        elif key == wait_queue_key(lock_key := key.removesuffix(wait_queue_key(""))):
            queue_entries = filter(
                None, (values.get(queue_entry_key(lock_key, name)) for name in value.split())
            )
            waiters += [
                Contender(
                    lock_key, *_parse_name_and_time(entry.removeprefix(WAITING_PREFIX)), "waits"
                )
                for entry in queue_entries
            ]
        else:
            with suppress(ValueError):
                if (name := parse_lock_record(value).name) is not None:
                    holders.append(Contender(key, name, None, "holds"))
    return sorted(holders + waiters, key=lambda contender: contender.key)


def _parse_name_and_time(value: str) -> tuple[str, float | None]:
    # Any client may have written the text.
    with suppress(ValueError, LookupError, TypeError, OverflowError):
        if isfinite(since := float(parse_lease_fields(value)["since"])):
            return parse_holder(value) or "", since
    return parse_holder(value) or "", None
