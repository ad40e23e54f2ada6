"""
Checks that the recipes keep their promises, judging by the results that client programs receive.

The *recipes* are the client library's locks, elections, semaphores and queues. *True time* is the
simulator's own time, which does not drift as a program's clock does. A *hold* is a granted lock,
leadership, permit or queue item, and its *token* is a fencing token.

A restore or a recovery of the cluster can erase a hold. The holder then has the length of one lease
to notice the loss. During that grace period, the mutual exclusion check ignores the holder.

The grace period does not affect the check that tokens keep growing. There is no grace period after
FLUSHDB.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import NoReturn

from typing_extensions import override

from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.recipes.feed import Feed
from multipaxos.instruments.simulation.recipes.programs import Program
from multipaxos.recipes.calls import GRACE_SECONDS
from multipaxos.recipes.line import WAITERS_MAX

EXCLUSION = "Exclusion"
"""
The name of the promise of mutual exclusion.

A lock or other resource never has more holders at once than its recipe allows. Also, ``run_once``
never runs a job twice in one period.
"""
GROWING_TOKENS = "GrowingTokens"
"""The promise that the fencing tokens of any one lock, election or queue item always increase."""
FAIRNESS = "Fairness"
"""
The promise that, without faults, callers get a resource in the order in which they asked.

Callers that asked within PROMPT_SECONDS of each other may get it in either order.
"""
HAND_OVER = "HandOver"
"""
The promise that, without faults, a waiter gets a free resource within PROMPT_SECONDS. A resource
also counts as free once the lease of its dead holder has run out.
"""
PATIENCE = "Patience"
"""The promise that a waiting call returns by its deadline, and does not fail in an outage."""
TRUTH = "Truth"
"""
The name of the promise that programs see the right data and lose none. It has three parts:

- Reads see all acknowledged writes.
- A program's cached copy of configuration keys eventually matches the store.
- Every queue item is processed.
"""
EVERY_PERIOD = "EveryPeriod"
"""
The promise that ``run_once`` never skips a period silently.

If it returns False to one caller, then either another caller begins that period's job, or a warning
says why the job was skipped.
"""
ATOMICITY = "Atomicity"
"""
The promise that an atomic function sees only whole calls, and all that were acknowledged before its
own. A call takes effect at most once, and never if it has failed.
"""
NO_LEFTOVERS = "NoLeftovers"
"""The promise that a resource which nobody holds or waits for leaves no key behind."""

PROMPT_SECONDS = 1.0
"""
The delay, in seconds, that the checker tolerates when there are no faults.

A waiter must get a free resource within this time. Two callers that ask within this time of each
other may be served in either order. The value is much longer than a few requests take, and shorter
than any lease.
"""
LEASE_MARGIN = 1.05
"""The largest factor by which clock errors may lengthen a lease on the servers."""


@dataclass(eq=False, kw_only=True)
class Claim:
    """One caller's claim on *resource*: first it waits, and then it holds the resource."""

    program: Program
    resource: "Resource"
    lease_seconds: float
    is_shared: bool
    since: float
    """The simulator's time at which the caller began to wait."""
    renewed_at: float
    """The simulator's time of the caller's last successful request to acquire or renew."""
    highest_before: int
    """The highest token that had been granted when the caller began to wait."""
    is_crowded_out: bool
    """
    Whether the caller's program already had WAITERS_MAX claims on the resource. If so, the callers
    of other programs are allowed to overtake this caller.
    """
    token: int | None = None
    trusts: Callable[[], bool] | None = None
    """
    A function that tells whether the caller believes that it still holds the resource.

    It is None while the caller is waiting.
    """

    @override
    def __str__(self) -> str:
        return self.program.name if self.token is None else f"{self.program.name} ({self.token})"


@dataclass(eq=False)
class Resource:
    """A lock or other thing that callers contend for."""

    name: str
    permits: int = 1
    claims: list[Claim] = field(default_factory=list)
    tokens: set[int] = field(default_factory=set)
    busy_until: float = 0.0
    """The simulator's time until which the resource may be held, as far as the checker knows."""


class Checker:
    """Sees every call and its result, and raises InvariantViolation if a promise is broken."""

    def __init__(self, feed: Feed) -> None:
        """Begin without claims."""
        self.feed = feed
        self.resources: dict[str, Resource] = {}
        self.calm_from = inf
        """The simulator's time after which there are no more faults."""
        self.grants = 0

    @property
    def now(self) -> float:
        """The current time on the simulator's own clock, which does not drift."""
        return self.feed.cluster.time.now

    def fail(self, name: str, explanation: str) -> NoReturn:
        """Report that the promise *name* is broken."""
        raise InvariantViolation(name, None, f"at {self.now:.3f} s, {explanation}")

    def ask(
        self,
        program: Program,
        name: str,
        *,
        lease_seconds: float,
        permits: int = 1,
        is_shared: bool = False,
    ) -> Claim:
        """Note that a caller in *program* begins to wait for the resource *name*."""
        resource = self.resources.setdefault(name, Resource(name, permits))
        claim = Claim(
            program=program,
            resource=resource,
            lease_seconds=lease_seconds,
            is_shared=is_shared,
            since=self.now,
            renewed_at=self.now,
            highest_before=max(resource.tokens, default=0),
            is_crowded_out=sum(each.program is program for each in resource.claims) >= WAITERS_MAX,
        )
        resource.claims.append(claim)
        return claim

    def grant(self, claim: Claim, token: int | None, trusts: Callable[[], bool]) -> None:
        """Note that *claim* was granted, with a *token* if its recipe has them."""
        self.grants += 1
        claim.token, claim.trusts = token, trusts
        self._check_exclusion(claim.resource)
        if token is not None:
            self._check_token(claim, token)
        self._check_fairness(claim)

    def end(self, claim: Claim) -> None:
        """Note that the caller neither waits nor holds any more."""
        claim.resource.claims.remove(claim)
        if claim.program.is_dead:
            until = self.now + claim.lease_seconds * LEASE_MARGIN
            claim.resource.busy_until = max(claim.resource.busy_until, until)

    def returned(self, program: Program, asked_at: float, timeout_seconds: float | None) -> None:
        """Check that a call returned in time, unless *program* was paused during the call."""
        if timeout_seconds is not None and program.paused_until <= asked_at:
            seconds = self.now - asked_at
            if seconds > (timeout_seconds + GRACE_SECONDS) * LEASE_MARGIN:
                what = f"a call of {program.name} with a timeout of {timeout_seconds} s"
                self.fail(PATIENCE, f"{what} returned after {seconds:.3f} s")

    def check_now(self) -> None:
        """Check that no resource has too many holders, and that waiters get free ones in time."""
        for resource in self.resources.values():
            self._check_exclusion(resource)
            self._check_hand_over(resource)

    def _check_exclusion(self, resource: Resource) -> None:
        holders = [
            claim
            for claim in resource.claims
            if claim.trusts is not None and claim.trusts() and not self._may_be_erased(claim)
        ]
        if len(holders) > resource.permits and not all(claim.is_shared for claim in holders):
            self.fail(EXCLUSION, f"{' and '.join(map(str, holders))} hold {resource.name}")

    def _may_be_erased(self, claim: Claim) -> bool:
        replaced_at = self.feed.replaced_at
        return claim.renewed_at <= replaced_at > self.now - claim.lease_seconds * LEASE_MARGIN

    def _check_token(self, claim: Claim, token: int) -> None:
        resource = claim.resource
        # If a restore, a recovery or FLUSHDB has erased keys since the caller began to wait, this
        # grant may have been erased while its reply was on the way. Newer grants may then have been
        # reported first. In that case, compare the token only with those granted before the wait.
        may_be_late = claim.since <= self.feed.erased_at
        highest = claim.highest_before if may_be_late else max(resource.tokens, default=0)
        if token <= highest or token in resource.tokens:
            self.fail(GROWING_TOKENS, f"{claim} got {resource.name} after the token {highest}")
        if not claim.is_shared:
            resource.tokens.add(token)

    def _check_fairness(self, granted: Claim) -> None:
        for claim in self._calm_waiters(granted.resource):
            is_overtaken = claim.since + PROMPT_SECONDS < granted.since
            is_in_line = claim.program is granted.program or not claim.is_crowded_out
            if is_overtaken and is_in_line and self._blocks(granted, claim):
                self.fail(FAIRNESS, f"{granted} overtook {claim} at {granted.resource.name}")

    def _blocks(self, holder: Claim, waiter: Claim) -> bool:
        # Overtaking counts only if the two callers exclude each other. If both can hold the
        # resource at once, their replies may arrive in either order.
        return holder.resource.permits == 1 and not (holder.is_shared and waiter.is_shared)

    def _check_hand_over(self, resource: Resource) -> None:
        holders = [claim for claim in resource.claims if claim.trusts is not None]
        if len(holders) >= resource.permits:
            resource.busy_until = max(resource.busy_until, self.now)
        for claim in self._calm_waiters(resource):
            if self.now > max(claim.since, resource.busy_until) + PROMPT_SECONDS:
                self.fail(HAND_OVER, f"{claim} still waits for {resource.name}, which is free")

    def _calm_waiters(self, resource: Resource) -> list[Claim]:
        return [c for c in resource.claims if c.trusts is None and c.since >= self.calm_from]
