"""
The record in the key of a free lock, which is also how an older library marks a held one.

That library (commit e476841d and before) keeps ``{"token": 7, "owner": null, "renewals": 0}`` in
the key for good, and takes the lock by compare-and-set. While we hold the lock, the key has a text
that it refuses to overwrite. While it holds the lock, we wait.

Its record does not tell its lease. So a dead holder is recognized as that library does it, by a
record that stays the same for a long time. But the chain measures that time, so that many short
attempts add up.
"""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass
from math import ceil

from multipaxos.machines.state_machine import Command
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked
from multipaxos.recipes.steps import Deadline, Steps, execute, transact

SILENCE_SECONDS_MIN = 30.0
"""An older holder counts as dead after this silence, or after the waiter's lease if longer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRecord:
    """The newest *token*, its *owner* (None if the lock is free) and its number of *renewals*."""

    token: int = 0
    owner: str | None = None
    renewals: int = 0

    @property
    def text(self) -> str:
        """The record as stored."""
        return json.dumps(asdict(self))

    @property
    def name(self) -> str | None:
        """The owner's name, without the random id that follows it."""
        return None if self.owner is None else self.owner.rpartition(":")[0]


def parse_record(text: str | None) -> LockRecord:
    """Parse *text*, where None means a free lock. Raises ValueError."""
    if text is None:
        return LockRecord()
    with suppress(ValueError):
        match json.loads(text):
            case {
                "token": int(token),
                "owner": str() | None as owner,
                "renewals": int(renewals),
                **others,
            } if not others:
                return LockRecord(token=token, owner=owner, renewals=renewals)
    raise ValueError(f"this is not a lock, but another value: {text[:80]!r}")


def freeing(hold: Hold) -> Command:
    """Return the command that frees the lock of the exclusive *hold*."""
    return ("SET", hold.key, LockRecord(token=hold.token).text)


def wait_out(key: str, text: str, *, lease_seconds: float, deadline: Deadline) -> Steps[Blocked]:
    """Time the record *text* of an older holder in *key*, and free the lock once it is stale."""
    copy, timer = f"{key}#record", f"{key}#silence"
    link, (copied, running) = yield from execute("MGET", copy, timer, deadline=deadline)
    if copied != text:
        milliseconds = str(ceil(max(lease_seconds, SILENCE_SECONDS_MIN) * 1000))
        start = [("SET", copy, text), ("SET", timer, "1", "PX", milliseconds)]
        yield from transact({key: text}, *start, deadline=deadline)
    elif running is None:
        free = [("SET", key, LockRecord(token=parse_record(text).token).text), ("DEL", copy)]
        yield from transact({key: text, copy: text, timer: None}, *free, deadline=deadline)
    else:
        return Blocked(link, {timer: running})
    return Blocked()
