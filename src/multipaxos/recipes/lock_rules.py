"""
The rules of a replicated lock with a fencing token, free of clocks and I/O.

The lock is one record, changed only by compare-and-set: the holder, its *token*, and its number of
renewals. The token grows with each new holder. The protected resource (a file, a printer, a
database) remembers the highest token that it has seen and refuses lower ones. This keeps out a
holder that was paused past the end of its lease. (M. Kleppmann, How to do distributed locking,
2016; C. Gray and D. Cheriton, Leases, 1989)

Time is never compared between two machines:

- A holder trusts the lock for a lease, counted **from before it asked**, on its own clock.
- A waiter takes over once the record has stayed the same for a lease, counted **from after it read
  the record**, on its own clock. A live holder would have renewed it by then.

With clock rates between 1-r and 1+r, a holder trusts only (1-r)/(1+r) of the lease that the others
wait out, so two holders never overlap. If a clock is worse than that, the token still protects the
resource.

Each rule is a generator: it yields an operation (:data:`Wish`), is sent the answer, and returns its
result. So the same rules run in threads, under asyncio and in the simulator.
"""

import json
from collections.abc import Generator
from dataclasses import dataclass, replace
from typing import Any, TypeAlias

from multipaxos.client.errors import UnknownOutcomeError

POLLS_PER_LEASE = 8
"""Polls per lease while waiting."""
TRIES_MAX = 5
"""The number of attempts at a renewal that comes too late or seems lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRecord:
    """The lock's record: the newest *token*, its *owner* (None if free) and its *renewals*."""

    token: int = 0
    owner: str | None = None
    renewals: int = 0

    @property
    def text(self) -> str:
        """The record as stored."""
        return json.dumps({"token": self.token, "owner": self.owner, "renewals": self.renewals})


def parse_record(text: str | None) -> LockRecord:
    """Parse *text*, where None means a lock that was never held. Raises ValueError."""
    if text is None:
        return LockRecord()
    try:
        match json.loads(text):
            case {
                "token": int(token),
                "owner": str() | None as owner,
                "renewals": int(renewals),
                **others,
            } if not others:
                return LockRecord(token=token, owner=owner, renewals=renewals)
    except ValueError:
        pass
    raise ValueError(f"this is not a lock, but another value: {text[:80]!r}")


@dataclass(frozen=True, slots=True)
class Read:
    """Read the text; the answer is None if it is unset."""


@dataclass(frozen=True, slots=True)
class CompareAndSet:
    """Set the text to *new* if it is *expected*; the answer tells whether it was."""

    expected: str | None
    new: str


@dataclass(frozen=True, slots=True)
class Look:
    """Read the clock; the answer is in seconds."""


@dataclass(frozen=True, slots=True)
class Sleep:
    """Sleep for *seconds*."""

    seconds: float


Wish: TypeAlias = Read | CompareAndSet | Look | Sleep
Rule: TypeAlias = Generator[Wish, Any, "Grant | None"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """The lock is held under *record* until the local clock reaches *until*."""

    record: LockRecord
    until: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """The length of a lease, and the tolerated error in clock rates."""

    lease_seconds: float
    clock_rate_error: float = 0.01

    @property
    def held_seconds(self) -> float:
        """How long a holder trusts a lease."""
        r = self.clock_rate_error
        return self.lease_seconds * (1 - r) / (1 + r)


@dataclass(slots=True)
class Candidacy:
    """
    A waiting candidate's state, kept across calls of :func:`acquire`.

    State: a unique *owner* name; the record last *seen*, and when it first appeared; when the
    newest bid was started.
    """

    owner: str
    seen: LockRecord | None = None
    seen_at: float = 0.0
    asked_at: float = 0.0


def acquire(candidacy: Candidacy, terms: Terms, *, give_up_at: float) -> Rule:
    """Return a grant, which ends the *candidacy*, or None on timeout."""
    owner = candidacy.owner
    while True:
        before = yield Look()
        text = yield Read()
        record = parse_record(text)
        now = yield Look()
        if record.owner == owner:
            # An earlier bid succeeded but its answer was lost. Count from when it was started.
            return (yield from _in_time(record, candidacy.asked_at, terms))
        if record != candidacy.seen:
            candidacy.seen, candidacy.seen_at = record, now
        if record.owner is None or now - candidacy.seen_at >= terms.lease_seconds:
            # Count from before the read: an earlier bid that seemed lost may have succeeded since.
            candidacy.asked_at = before
            bid = LockRecord(token=record.token + 1, owner=owner)
            if (yield from _set(text, bid)):
                return (yield from _in_time(bid, before, terms))
        if now >= give_up_at:
            return None
        if record.owner is not None:
            yield Sleep(min(terms.lease_seconds / POLLS_PER_LEASE, give_up_at - now))


def renew(held: LockRecord, terms: Terms) -> Rule:
    """Return a new grant for the *held* record, or None if it cannot be renewed."""
    known = held
    for _ in range(TRIES_MAX):
        asked_at = yield Look()
        renewed = replace(known, renewals=known.renewals + 1)
        if (yield from _set(known.text, renewed)):
            if (yield Look()) < asked_at + terms.held_seconds:
                return Grant(record=renewed, until=asked_at + terms.held_seconds)
            known = renewed
            continue
        # The record may come from an earlier attempt that seemed lost, and waiters may already be
        # timing it. Only a record written by the current attempt starts a new lease.
        known = parse_record((yield Read()))
        if (known.owner, known.token) != (held.owner, held.token):
            return None
    return None


def _in_time(granted: LockRecord, asked_at: float, terms: Terms) -> Rule:
    """Return the grant, renewing it if it expired before the answer arrived."""
    until = asked_at + terms.held_seconds
    if (yield Look()) < until:
        return Grant(record=granted, until=until)
    return (yield from renew(granted, terms))


def release(held: LockRecord) -> Rule:
    """Release the *held* record, keeping its token so that the next one is higher."""
    known = held
    for _ in range(TRIES_MAX):
        if (yield from _set(known.text, replace(known, owner=None))):
            return None
        # A renewal that was under way may have changed the text.
        known = parse_record((yield Read()))
        if (known.owner, known.token) != (held.owner, held.token):
            return None
    return None


def _set(expected: str | None, record: LockRecord) -> Generator[Wish, Any, bool]:
    try:
        return bool((yield CompareAndSet(expected, record.text)))
    except UnknownOutcomeError:
        # It may still take effect; a later read will show.
        return False
