"""
Waits for a lock that a legacy version of this client library holds.

That library (commit e476841d and before) keeps ``{"token": 7, "owner": null, "renewals": 0}`` in
the key permanently, and acquires the lock by compare-and-set. While we hold the lock, exclusively
or as readers, the key has a value that it refuses to overwrite. While it holds the lock, we wait.

The record does not state the length of the lease, so a dead holder looks like a holder with a
longer lease. A holder is considered dead once its record has stayed the same for longer than both
the configured lease and the lease that its renewal rate implies. An expiring key on the servers
measures that time, so that many short attempts add up.
"""

from math import ceil, inf

from multipaxos.machines.keyspace.lock_records import legacy_lock_value
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.leasing.lock_record import parse_lock_record
from multipaxos.recipes.leasing.wait_queue import Blocked

LEGACY_LEASE_SECONDS = 60.0
"""The lease assumed for a legacy holder by default, unless the waiter's own lease is longer."""
RENEWAL_INTERVALS_PER_LEASE = 4.5
"""A ``with`` block of that library renews a little more than four times per lease."""


async def expire_legacy_lock(
    key: str, value: str, *, lease_seconds: float, call: RecipeCall
) -> Blocked:
    """
    Time how long *key* keeps the legacy record *value*, and free the lock once it is stale.

    Return the values, as read at a link, whose change the caller must wait for. An empty result
    means that it can retry at once. *call* sends commands to the servers.
    """
    observation_key = f"{key}#timed"  # Holds the timeout, and the record that is being timed.
    timer_key = f"{key}#silence"  # Expires when that timeout has passed.
    link, (observation, timer_value) = await call.execute("MGET", observation_key, timer_key)
    if lease_seconds == inf:
        return Blocked(link, {key: value})
    previous_timeout_ms, _, observed_value = (observation or "0").partition(" ")
    record = parse_lock_record(value)
    observed_record = parse_lock_record(observed_value or None)
    timeout_ms = ceil(lease_seconds * 1000)
    if observed_record.owner == record.owner:
        timeout_ms = max(timeout_ms, int(previous_timeout_ms))
        if timer_value is not None and record.renewals > observed_record.renewals:
            _, remaining_ms = await call.execute("PTTL", timer_key)
            elapsed_ms = int(previous_timeout_ms) - remaining_ms
            renewal_interval_ms = elapsed_ms / (record.renewals - observed_record.renewals)
            timeout_ms = max(timeout_ms, ceil(RENEWAL_INTERVALS_PER_LEASE * renewal_interval_ms))
    new_observation = f"{timeout_ms} {value}"
    if new_observation != observation:
        start_timer = [
            ("SET", observation_key, new_observation),
            ("SET", timer_key, "1", "PX", str(timeout_ms)),
        ]
        await call.transact({key: value}, *start_timer)  # Only if the key still has this value.
    elif timer_value is None:
        free_lock = [("SET", key, legacy_lock_value(record.token)), ("DEL", observation_key)]
        await call.transact({key: value, observation_key: observation, timer_key: None}, *free_lock)
    else:
        return Blocked(link, {key: value, timer_key: timer_value})
    return Blocked()
