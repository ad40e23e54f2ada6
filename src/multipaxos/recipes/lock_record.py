"""
The record with which an older library marks a lock. A lock that has one keeps it when it is free.

That library (commit e476841d and before) keeps ``{"token": 7, "owner": null, "renewals": 0}`` in
the key for good, and takes the lock by compare-and-set. While we hold the lock, the key has a text
that it refuses to overwrite. So does a record that lists readers. While it holds the lock, we wait.

Its record does not tell its lease, so nothing can tell a dead holder from one with a longer lease.
A holder counts as dead once its record has stayed the same for longer than any lease that it is
known or said to have. The chain measures that time, so that many short attempts add up.
"""

import json
from contextlib import suppress
from dataclasses import dataclass
from math import ceil, inf

from multipaxos.recipes.line import Blocked
from multipaxos.recipes.steps import Deadline, Steps, execute, transact

OLDER_LEASE_SECONDS = 60.0
"""By default, an older holder's lease is taken to be this long, or as long as the waiter's."""
GAPS_PER_LEASE = 4.5
"""A ``with`` block of that library renews a little more than four times per lease."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRecord:
    """
    The newest *token*, and the names of the *readers* that may still hold the lock.

    *owner* is the older holder, if there is one, and *renewals* counts its renewals.
    """

    token: int = 0
    owner: str | None = None
    renewals: int = 0
    readers: tuple[str, ...] = ()

    @property
    def text(self) -> str:
        """The record as stored."""
        if self.readers:
            return json.dumps({"token": self.token, "readers": self.readers})
        return json.dumps({"token": self.token, "owner": self.owner, "renewals": self.renewals})

    @property
    def name(self) -> str | None:
        """The owner's name, without the random id that follows it."""
        return None if self.owner is None else self.owner.rpartition(":")[0]


def parse_record(text: str | None) -> LockRecord:
    """Parse *text*, where None means a free lock. Raises ValueError."""
    if text is None:
        return LockRecord()
    with suppress(ValueError, RecursionError):
        match json.loads(text):
            case {
                "token": int(token),
                "owner": str() | None as owner,
                "renewals": int(renewals),
                **others,
            } if not others:
                return LockRecord(token=token, owner=owner, renewals=renewals)
            case {"token": int(token), "readers": [str(), *_] as readers, **others} if not others:
                return LockRecord(token=token, readers=tuple(readers))
    raise ValueError(f"this is not a lock, but another value: {text[:80]!r}")


def wait_out(key: str, text: str, *, lease_seconds: float, deadline: Deadline) -> Steps[Blocked]:
    """Time the record *text* of an older holder in *key*, and free the lock once it is stale."""
    copy, timer = f"{key}#timed", f"{key}#silence"
    link, (copied, running) = yield from execute("MGET", copy, timer, deadline=deadline)
    if lease_seconds == inf:
        return Blocked(link, {key: text})
    allowed, _, timed = (copied or "0").partition(" ")
    record, before = parse_record(text), parse_record(timed or None)
    milliseconds = ceil(lease_seconds * 1000)
    if before.owner == record.owner:
        milliseconds = max(milliseconds, int(allowed))
        if running is not None and record.renewals > before.renewals:
            _, left = yield from execute("PTTL", timer, deadline=deadline)
            gap = (int(allowed) - left) / (record.renewals - before.renewals)
            milliseconds = max(milliseconds, ceil(GAPS_PER_LEASE * gap))
    if (timing := f"{milliseconds} {text}") != copied:
        start = [("SET", copy, timing), ("SET", timer, "1", "PX", str(milliseconds))]
        yield from transact({key: text}, *start, deadline=deadline)
    elif running is None:
        free = [("SET", key, LockRecord(token=record.token).text), ("DEL", copy)]
        yield from transact({key: text, copy: copied, timer: None}, *free, deadline=deadline)
    else:
        return Blocked(link, {key: text, timer: running})
    return Blocked()
