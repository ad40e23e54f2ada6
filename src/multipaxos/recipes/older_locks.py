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

from multipaxos.machines.keyspace.lock_records import record_text
from multipaxos.recipes.calls import Call
from multipaxos.recipes.line import Blocked
from multipaxos.recipes.lock_record import parse_record

OLDER_LEASE_SECONDS = 60.0
"""By default, an older holder's lease is taken to be this long, or as long as the waiter's."""
GAPS_PER_LEASE = 4.5
"""A ``with`` block of that library renews a little more than four times per lease."""


async def wait_out(key: str, text: str, *, lease_seconds: float, call: Call) -> Blocked:
    """Time the record *text* of an older holder in *key*, and free the lock once it is stale."""
    copy, timer = f"{key}#timed", f"{key}#silence"
    link, (copied, running) = await call.execute("MGET", copy, timer)
    if lease_seconds == inf:
        return Blocked(link, {key: text})
    allowed, _, timed = (copied or "0").partition(" ")
    record, before = parse_record(text), parse_record(timed or None)
    milliseconds = ceil(lease_seconds * 1000)
    if before.owner == record.owner:
        milliseconds = max(milliseconds, int(allowed))
        if running is not None and record.renewals > before.renewals:
            _, left = await call.execute("PTTL", timer)
            gap = (int(allowed) - left) / (record.renewals - before.renewals)
            milliseconds = max(milliseconds, ceil(GAPS_PER_LEASE * gap))
    if (timing := f"{milliseconds} {text}") != copied:
        start = [("SET", copy, timing), ("SET", timer, "1", "PX", str(milliseconds))]
        await call.transact({key: text}, *start)
    elif running is None:
        free = [("SET", key, record_text(record.token)), ("DEL", copy)]
        await call.transact({key: text, copy: copied, timer: None}, *free)
    else:
        return Blocked(link, {key: text, timer: running})
    return Blocked()
