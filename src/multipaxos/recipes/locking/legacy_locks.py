"""
Waiting for a lock that an older library holds.

That library (commit e476841d and before) keeps ``{"token": 7, "owner": null, "renewals": 0}`` in
the key for good, and takes the lock by compare-and-set. While we hold the lock, the key has a text
that it refuses to overwrite. So does a record that lists readers. While it holds the lock, we wait.

Its record does not tell its lease, so nothing can tell a dead holder from one with a longer lease.
A holder counts as dead once its record has stayed the same for longer than any lease that it is
known or said to have. The chain measures that time, so that many short attempts add up.
"""

from math import ceil, inf

from multipaxos.machines.keyspace.lock_records import legacy_lock_value
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.leasing.lock_record import parse_lock_record
from multipaxos.recipes.leasing.wait_queue import Blocked

LEGACY_LEASE_SECONDS = 60.0
"""By default, an older holder's lease is taken to be this long, or as long as the waiter's."""
RENEWAL_INTERVALS_PER_LEASE = 4.5
"""A ``with`` block of that library renews a little more than four times per lease."""


async def expire_legacy_lock(
    key: str, value: str, *, lease_seconds: float, call: RecipeCall
) -> Blocked:
    """Time the record *value* of an older holder in *key*, and free the lock once it is stale."""
    observation_key, timer_key = f"{key}#timed", f"{key}#silence"
    link, (observation, timer_value) = await call.execute("MGET", observation_key, timer_key)
    if lease_seconds == inf:
        return Blocked(link, {key: value})
    previous_timeout_ms, _, observed_value = (observation or "0").partition(" ")
    record, observed_record = parse_lock_record(value), parse_lock_record(observed_value or None)
    timeout_ms = ceil(lease_seconds * 1000)
    if observed_record.owner == record.owner:
        timeout_ms = max(timeout_ms, int(previous_timeout_ms))
        if timer_value is not None and record.renewals > observed_record.renewals:
            _, remaining_ms = await call.execute("PTTL", timer_key)
            renewal_interval_ms = (int(previous_timeout_ms) - remaining_ms) / (
                record.renewals - observed_record.renewals
            )
            timeout_ms = max(timeout_ms, ceil(RENEWAL_INTERVALS_PER_LEASE * renewal_interval_ms))
    if (new_observation := f"{timeout_ms} {value}") != observation:
        start_timer = [
            ("SET", observation_key, new_observation),
            ("SET", timer_key, "1", "PX", str(timeout_ms)),
        ]
        await call.transact({key: value}, *start_timer)
    elif timer_value is None:
        free_lock = [("SET", key, legacy_lock_value(record.token)), ("DEL", observation_key)]
        await call.transact({key: value, observation_key: observation, timer_key: None}, *free_lock)
    else:
        return Blocked(link, {key: value, timer_key: timer_value})
    return Blocked()
