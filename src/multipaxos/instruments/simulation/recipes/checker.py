"""
Checks the recipes' guarantees against the results that simulated client programs receive.

A restore from a backup, or a forced recovery, replaces the chain and can erase a lease. The holder
then has the length of one lease to notice the loss. During that grace period, the mutual exclusion
check ignores the holder.

The grace period does not affect the check that fencing tokens increase. There is no grace period
after FLUSHDB.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import NoReturn

from typing_extensions import override

from multipaxos.chain.settings import CLOCK_RATE_ERROR
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.recipes.change_feed import SimulatedChangeFeed
from multipaxos.instruments.simulation.recipes.programs import ClientProgram
from multipaxos.recipes.execution.calls import GRACE_SECONDS
from multipaxos.recipes.leasing.wait_queue import WAITERS_MAX

EXCLUSION = "Exclusion"
"""
The guarantee of mutual exclusion.

A lock or other resource never has more holders at once than its recipe allows. Also, ``run_once``
never runs a job twice in one period, and without faults a queue repeats no finished item.
"""
GROWING_TOKENS = "GrowingTokens"
"""The guarantee that the fencing tokens of a lock, election or queue item always increase."""
FAIRNESS = "Fairness"
"""
The guarantee that, without faults, callers get a resource in the order in which they asked.

Callers that asked within TOLERATED_DELAY_SECONDS of each other may get it in either order.
"""
HAND_OVER = "HandOver"
"""
The guarantee that, without faults, a waiter gets a free resource within TOLERATED_DELAY_SECONDS. A
resource also counts as free once the lease of its dead holder has expired.
"""
TIMELY_RETURN = "Patience"
"""The guarantee that a waiting call returns by its deadline, and does not fail in an outage."""
CORRECT_DATA = "Truth"
"""
The guarantee that programs see the right data and lose none. It has three parts:

- Reads see all acknowledged writes.
- A program's cached copy of configuration keys eventually matches the store.
- Every queue item is processed, unless it is cancelled.
"""
EVERY_PERIOD = "EveryPeriod"
"""
The guarantee that ``run_once``, which runs a job once per period, never skips a period silently.

If it returns False to one caller, then either another caller begins that period's job, or a warning
says why the job was skipped.
"""
ATOMICITY = "Atomicity"
"""
The guarantee that an atomic function (a client-side transaction) sees no partial effects, and sees
all calls acknowledged before it began. A call takes effect at most once, and never if it failed.
That includes the items that it puts into a queue.
"""
UNIQUE_ITEMS = "UniqueItems"
"""
The guarantee that a queue's unique texts neither miss a change nor let items pile up.

The item whose number a put returns starts after that put began, unless it is cancelled or erased.
Two items that have never been claimed never have the same unique text.
"""
CANCELLATION = "Cancellation"
"""The guarantee that no attempt at a queue's item starts after ``cancel`` has returned True."""
PRIORITY_ORDER = "PriorityOrder"
"""
The guarantee that a claim leaves no item waiting that should start before one of its own.

An item should start first if it has a higher priority, or the same priority and was due earlier.
"""
CLAIMS_AHEAD = "ClaimsAhead"
"""
The guarantee that a claimed item which has not started loses neither an attempt nor its place.

Without faults, it starts or goes back within TOLERATED_DELAY_SECONDS.
"""
NO_LEFTOVERS = "NoLeftovers"
"""The guarantee that a resource which nobody holds or waits for leaves no key behind."""

TOLERATED_DELAY_SECONDS = 1.0
"""
The delay, in seconds, that the checker tolerates when there are no faults.

A waiter must get a free resource within this time. Two callers that ask within this time of each
other may be served in either order. The value is much longer than a few requests take, and shorter
than any lease.
"""
LEASE_DRIFT_FACTOR = 1.04 / (1 - CLOCK_RATE_ERROR)
"""The largest factor by which clock errors may lengthen a lease on the servers."""


@dataclass(eq=False, kw_only=True)
class Contender:
    """A caller that waits for *resource*, or holds it."""

    program: ClientProgram
    resource: "Resource"
    lease_seconds: float
    is_shared: bool
    """Whether it asks for shared access, as with a read lock."""
    waiting_since: float
    """The simulator's time at which the caller began to wait."""
    renewed_at: float
    """The simulator's time of the caller's last successful request to acquire or renew."""
    highest_earlier_token: int
    """The highest token that had been granted when the caller began to wait."""
    exceeds_waiter_limit: bool
    """
    Whether the caller's program already had WAITERS_MAX contenders for the resource. If so, the
    callers of other programs are allowed to overtake this caller.
    """
    deadline: float = inf
    """The time on the program's clock at which the caller stops waiting."""
    token: int | None = None
    believes_held: Callable[[], bool] | None = None
    """
    A function that returns whether the caller believes that it still holds the resource.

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
    contenders: list[Contender] = field(default_factory=list)
    tokens: set[int] = field(default_factory=set)
    busy_until: float = 0.0
    """The simulator's time until which the resource may be held, as far as the checker knows."""


class RecipeChecker:
    """Sees every call and its result, and raises InvariantViolation if a guarantee is broken."""

    def __init__(self, feed: SimulatedChangeFeed) -> None:
        self.feed = feed
        self.resources: dict[str, Resource] = {}
        self.fault_free_from = inf
        """The simulator's time after which there are no more faults."""
        self.grant_count = 0

    @property
    def now(self) -> float:
        """The current time on the simulator's own clock, which does not drift."""
        return self.feed.cluster.time.now

    def fail(self, name: str, explanation: str) -> NoReturn:
        """Report that the guarantee *name* is broken."""
        raise InvariantViolation(name, None, f"at {self.now:.3f} s, {explanation}")

    def add_contender(
        self,
        program: ClientProgram,
        name: str,
        *,
        lease_seconds: float,
        permits: int = 1,
        is_shared: bool = False,
    ) -> Contender:
        """Record that a caller in *program* begins to wait for the resource *name*."""
        resource = self.resources.setdefault(name, Resource(name, permits))
        same_program_count = sum(other.program is program for other in resource.contenders)
        contender = Contender(
            program=program,
            resource=resource,
            lease_seconds=lease_seconds,
            is_shared=is_shared,
            waiting_since=self.now,
            renewed_at=self.now,
            highest_earlier_token=max(resource.tokens, default=0),
            exceeds_waiter_limit=same_program_count >= WAITERS_MAX,
        )
        resource.contenders.append(contender)
        return contender

    def record_grant(
        self, contender: Contender, token: int | None, believes_held: Callable[[], bool]
    ) -> None:
        """Record that *contender* got its resource, with a fencing *token* if there is one."""
        self.grant_count += 1
        contender.token = token
        contender.believes_held = believes_held
        self._check_exclusion(contender.resource)
        if token is not None:
            self._check_token(contender, token)
        self._check_fairness(contender)

    def remove_contender(self, contender: Contender) -> None:
        """Record that *contender* no longer waits for or holds its resource."""
        contender.resource.contenders.remove(contender)
        if contender.program.is_dead:
            until = self.now + contender.lease_seconds * LEASE_DRIFT_FACTOR
            contender.resource.busy_until = max(contender.resource.busy_until, until)

    def check_return_time(
        self, program: ClientProgram, called_at: float, timeout_seconds: float | None
    ) -> None:
        """Check that a call returned in time, unless *program* was paused during the call."""
        if timeout_seconds is not None and program.paused_until <= called_at:
            seconds = self.now - called_at
            if seconds > (timeout_seconds + GRACE_SECONDS) * LEASE_DRIFT_FACTOR:
                description = f"a call of {program.name} with a timeout of {timeout_seconds} s"
                self.fail(TIMELY_RETURN, f"{description} returned after {seconds:.3f} s")

    def check_now(self) -> None:
        """Check that no resource has too many holders, and that waiters get free ones in time."""
        for resource in self.resources.values():
            self._check_exclusion(resource)
            self._check_hand_over(resource)

    def _check_exclusion(self, resource: Resource) -> None:
        holders = [
            contender
            for contender in resource.contenders
            if contender.believes_held is not None
            and contender.believes_held()
            and not self._may_be_erased(contender)
        ]
        are_all_shared = all(holder.is_shared for holder in holders)
        if len(holders) > resource.permits and not are_all_shared:
            self.fail(EXCLUSION, f"{' and '.join(map(str, holders))} hold {resource.name}")

    def _may_be_erased(self, contender: Contender) -> bool:
        replaced_at = self.feed.chain_replaced_at
        grace_seconds = contender.lease_seconds * LEASE_DRIFT_FACTOR
        is_in_grace_period = replaced_at > self.now - grace_seconds
        return contender.renewed_at <= replaced_at and is_in_grace_period

    def _check_token(self, contender: Contender, token: int) -> None:
        resource = contender.resource
        # If a restore, a recovery or FLUSHDB has erased keys since the caller began to wait, this
        # grant may have been erased while its reply was on the way. Newer grants may then have been
        # reported first. In that case, compare the token only with those granted before the wait.
        if contender.waiting_since <= self.feed.erased_at:
            highest = contender.highest_earlier_token
        else:
            highest = max(resource.tokens, default=0)
        if token <= highest or token in resource.tokens:
            self.fail(GROWING_TOKENS, f"{contender} got {resource.name} after the token {highest}")
        if not contender.is_shared:
            resource.tokens.add(token)

    def _check_fairness(self, granted: Contender) -> None:
        for contender in self._fault_free_waiters(granted.resource):
            is_overtaken = contender.waiting_since + TOLERATED_DELAY_SECONDS < granted.waiting_since
            is_queued = contender.program is granted.program or not contender.exceeds_waiter_limit
            is_leaving = contender.program.now() >= contender.deadline
            if is_overtaken and is_queued and not is_leaving and self._blocks(granted, contender):
                self.fail(FAIRNESS, f"{granted} overtook {contender} at {granted.resource.name}")

    def _blocks(self, holder: Contender, waiter: Contender) -> bool:
        # Overtaking counts only if the two callers exclude each other. If both can hold the
        # resource at once, their replies may arrive in either order.
        return holder.resource.permits == 1 and not (holder.is_shared and waiter.is_shared)

    def _check_hand_over(self, resource: Resource) -> None:
        holders = [
            contender for contender in resource.contenders if contender.believes_held is not None
        ]
        if len(holders) >= resource.permits:
            resource.busy_until = max(resource.busy_until, self.now)
        for contender in self._fault_free_waiters(resource):
            available_since = max(contender.waiting_since, resource.busy_until)
            if self.now > available_since + TOLERATED_DELAY_SECONDS:
                self.fail(HAND_OVER, f"{contender} still waits for {resource.name}, which is free")

    def _fault_free_waiters(self, resource: Resource) -> list[Contender]:
        return [
            contender
            for contender in resource.contenders
            if contender.believes_held is None and contender.waiting_since >= self.fault_free_from
        ]
