"""Deliberately broken recipes. Each shows that the simulator's checker finds one kind of bug."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.errors import ClientError, NotReachableError, UnknownOutcomeError
from multipaxos.client.watching import Change
from multipaxos.instruments.simulation.recipes import checker
from multipaxos.instruments.simulation.recipes.transfers import SimulatedRunner
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.attempt import running_attempt
from multipaxos.objects.atomic.call import AtomicCall
from multipaxos.objects.atomic.runner import CommitBatch
from multipaxos.objects.listings import Send
from multipaxos.recipes import (
    AsyncConfiguration,
    AsyncCounter,
    AsyncElection,
    AsyncLock,
    AsyncQueue,
    AsyncSession,
    Item,
)
from multipaxos.recipes.execution.calls import (
    RecipeCall,
    Reply,
)
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet
from multipaxos.recipes.leasing.session_leases import SessionLeaseSet
from multipaxos.recipes.leasing.wait_queue import Blocked, QueuedWaiter
from multipaxos.recipes.locking.lock_handoff import HandoffWaiter
from multipaxos.recipes.queueing.layout import Place, QueueLayout, due_ms_of
from multipaxos.recipes.queueing.putting import NewItem
from multipaxos.recipes.queueing.running import Job
from multipaxos.recipes.queueing.worker import QueueWorker


class WaiterShortensLease(AsyncLock):
    """Bug: a waiter shortens the holder's lease to the length of the waiter's own lease."""

    @override
    async def _attempt(
        self, call: RecipeCall, *arguments: Any, **options: Any
    ) -> HeldLease | Blocked:
        result = await super()._attempt(call, *arguments, **options)
        if isinstance(result, Blocked) and self.key in result.observed_values:
            milliseconds = str(round(1000 * self.leases.lease_seconds))
            await call.execute("PEXPIRE", self.key, milliseconds, "LT")
        return result


class ObjectOwnsLock(AsyncLock):
    """Bug: while one task holds the lock, other tasks using the same object get it too."""

    @override
    async def __aenter__(self) -> int:
        lease = next(reversed(self._owners), None)
        if lease is not None and self.leases.is_held(lease):
            return lease.token
        return await super().__aenter__()


class EndlessLease(AsyncLock):
    """
    Bug: the lock's key never expires.

    So if the holder dies, the lock stays taken, and callers with a short timeout never get it.
    """

    @override
    async def _attempt(
        self, call: RecipeCall, *arguments: Any, **options: Any
    ) -> HeldLease | Blocked:
        result = await super()._attempt(call, *arguments, **options)
        if isinstance(result, HeldLease):
            await call.execute("PERSIST", self.key)
        return result


class KeyLeftAfterRelease(AsyncLock):
    """Bug: releasing the lock leaves its key behind, with the last fencing token in it."""

    @override
    async def _release_lease(self, lease: HeldLease, call: RecipeCall) -> bool:
        self._handoff.has_legacy_record = True  # The old format keeps the key of a free lock.
        return await super()._release_lease(lease, call)


class CountedTokens(KeyLeftAfterRelease):
    """
    Bug: fencing tokens come from a counter that is stored in the lock's key.

    So FLUSHDB or a restore from a backup makes the tokens go backwards.
    """

    class CountingLeases(LeaseSet):
        """
        Makes each fencing token by adding one to the previous token.

        The correct class uses the number of the link that grants the lock.
        """

        @override
        async def acquire(
            self, lease: HeldLease, *arguments: Any, previous_token: int = 0, **options: Any
        ) -> Reply | None:
            reply = await super().acquire(lease, *arguments, **options)
            lease.token = previous_token + 1
            return reply

    leases_type = CountingLeases


class PeriodNotRecorded(AsyncLock):
    """
    Bug: ``run_once`` takes the lock, but does not record that the job ran in this period.

    After a quick job has released the lock, another host runs the job again in the same period.
    """

    @override
    async def _acquire_job_lock(
        self, job: object, _: Any, timeout_seconds: Any
    ) -> HeldLease | None:
        return await super()._acquire_job_lock(job, None, timeout_seconds)


class PeriodMarkedBeforeLock(AsyncLock):
    """
    Bug: ``run_once`` marks the period as done first, and only then waits for the lock.

    If the caller fails in between, nobody runs the job in that period.
    """

    @override
    async def _acquire_job_lock(
        self, job: object, period: Any, timeout_seconds: Any
    ) -> HeldLease | None:
        value = self.leases.new_lease(period.key, auto_renews=False, on_lost=None).value
        with self._new_call() as call:
            _, is_first = await call.execute("SET", period.key, value, "NX", "EX", "240")
        if not is_first:
            return None
        lease = await super()._acquire_job_lock(job, None, timeout_seconds)
        if lease is None:
            period.warn("is skipped")
        return lease


class WaiterGivesUpEarly(AsyncLock):
    """
    Bug: a caller stops waiting for the lock as soon as one request gets no reply.

    The caller should retry until its timeout.
    """

    @override
    async def _attempt(
        self, call: RecipeCall, *arguments: Any, **options: Any
    ) -> HeldLease | Blocked:
        try:
            return await super()._attempt(call, *arguments, **options)
        except UnknownOutcomeError as error:
            raise ClientError(str(error)) from error


class SilentLoss(AsyncLock):
    """Bug: *on_lost* is never called, so a holder is not told when it loses the lock."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **{**options, "on_lost": lambda _: None})


class NoWaitQueue(AsyncLock):
    """Bug: each waiter joins a queue of its own, so all of them race for the lock."""

    @override
    async def _wait_in_queue(self, call: RecipeCall) -> HeldLease | None:
        return await QueuedWaiter(self.leases, self.runner.new_id(), self._attempt, call).wait()


class LeaseCountedFromWakeup(AsyncLock):
    """
    Bug: a waiter counts its lease from the moment it learns that it has the lock.

    It should count from when it sent its request, because the lease may have begun that early.
    """

    class LeaseRestartingQueue(HandoffWaiter):
        """Restarts the lease on the local clock, without asking the servers."""

        @override
        async def _accept_handoff(self, lease: HeldLease, link: int) -> HeldLease | Blocked:
            lease.valid_until = self._leases.now() + self._leases.validity_seconds
            return await super()._accept_handoff(lease, link)

    @override
    async def _wait_in_queue(self, call: RecipeCall) -> HeldLease | None:
        return await self.LeaseRestartingQueue(self._handoff, self._attempt, call).wait()


class IgnoresLeaseKeyExpiry(AsyncSession):
    """
    Bug: a session believes that it still holds its locks after their keys are gone.

    A session with many locks attaches their keys to one lease key, and renews only that key. When
    it expires, the servers delete all the attached keys. This session fails to notice that.
    """

    class ForgetfulLeases(SessionLeaseSet):
        """Attaches the locks' keys to the session's lease key, but then forgets the attachment."""

        @override
        async def _attach(self, leases: Sequence[HeldLease], call: RecipeCall) -> None:
            await super()._attach(leases, call)
            for lease in self._attached:
                lease.session_lease = None

    leases_type = ForgetfulLeases


class FlushedLock(AsyncLock):
    """Bug: FLUSHDB, which preserves held locks, does not recognize this lock."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """Use ids that are not hexadecimal, so that the key's value does not look like a lock."""
        super().__init__(*arguments, **options)
        self.runner.new_id = lambda: f"x{self.runner.rng.getrandbits(48)}"


class PollWithoutRenewal(AsyncElection):
    """Bug: a leader's next ``campaign`` succeeds without renewing the leader's lease."""

    @override
    async def _renew_lease(self, lease: HeldLease, call: RecipeCall) -> None:
        pass


class ZeroOnTimeout(AsyncCounter):
    """Bug: when a read gets no reply, the counter returns 0 instead of raising an error."""

    @override
    async def read(self) -> int:
        try:
            return await super().read()
        except UnknownOutcomeError:
            return 0


class IgnoresChangeInSameLink(AsyncConfiguration):
    """
    Bug: a cached configuration ignores a change that shares a log entry with its own read.

    One link can hold several commands. If the change came after the read within that link, the read
    did not see it, and the cache stays out of date.
    """

    @override
    def _is_already_loaded(self, change: Change) -> bool:
        return change.link <= self._read_link_by_key.get(change.key, 0)


class UncheckedAbsence(SimulatedRunner):
    """Bug: a transaction's commit does not check that absent keys are still absent."""

    @override
    async def _commit(self, batch: CommitBatch, reservations: set[str], send: Send) -> bool:
        read_set: Any = {key: value for key, value in batch.read_set.items() if value is not None}
        return await super()._commit(replace(batch, read_set=read_set), reservations, send)


class RerunAfterTimeout(SimulatedRunner):
    """Bug: a commit that times out is treated as failed, although it may have succeeded."""

    @override
    def _execute(self, command: Command, seconds: float) -> Awaitable[Outcome]:
        return super()._execute(command, min(seconds, 0.2))

    @override
    async def _send(self, calls: Sequence[AtomicCall], command: Command) -> Any:
        try:
            return await super()._send(calls, command)
        except UnknownOutcomeError as error:
            raise NotReachableError(str(error)) from error


class PutOutsideCommit(AsyncQueue):
    """Bug: in an atomic function, ``put`` sends its item at once, and not with the commit."""

    @override
    def _add_in_attempt(self, items: Sequence[NewItem]) -> list[int]:
        if items[0].addition.unique_item is not None:
            return super()._add_in_attempt(items)

        async def send(_: RecipeCall) -> None:
            with suppress(ClientError):
                await self._send(items)

        self.runner.new_job(send).start()
        return [item.number for item in items]


class FinishedAtStart(AsyncQueue):
    """Bug: a worker removes an item before its job has ended, so a death loses the item."""

    @override
    def plain_job(self, function: Callable[[Item], Any]) -> Job:
        async def remove_and_run(item: Item) -> None:
            await self.store.execute("DEL", self.layout.record(item.number))
            await function(item)

        return super().plain_job(remove_and_run)


class ClaimedItemAbsorbs(AsyncQueue):
    """Bug: a unique item absorbs a put even while its job runs, so the job misses a change."""

    @override
    def _add_in_attempt(self, items: Sequence[NewItem]) -> list[int]:
        attempt = running_attempt()
        unique_item = items[0].addition.unique_item
        if attempt and unique_item:
            key, _ = unique_item
            if number := attempt.look_up_in_queue(("LINDEX", key, "-1")):
                return [int(number)]
        return super()._add_in_attempt(items)


class CancelsClaimedItem(AsyncQueue):
    """Bug: ``cancel`` also removes an item that a worker has claimed, and is about to start."""

    @override
    async def cancel(self, number: int | None = None, **options: Any) -> bool:
        if await super().cancel(number, **options):
            return True
        if number is None:
            return False
        with self._new_call() as call:
            return bool((await call.execute("DEL", self.layout.record(number))).result)


class DelayLosesPriority(AsyncQueue):
    """Bug: a delayed item has the priority 0 once it is due."""

    class ForgetfulLayout(QueueLayout):
        """Ignores the priority in the score of a delayed item."""

        @override
        def place_after_promotion(self, delayed_score: str) -> Place:
            return self.place_when_due(0, due_ms_of(delayed_score))

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.layout = self.ForgetfulLayout(self.key)


class KeepsClaimsAhead(AsyncQueue):
    """Bug: a worker keeps the items that it has claimed ahead, however long its jobs take."""

    @override
    async def _work_or_wait(self, worker: QueueWorker) -> None:
        worker._claimed_at = self.runner.now()  # noqa: SLF001 - so that no claim seems old
        await super()._work_or_wait(worker)


@dataclass(frozen=True)
class RecipeBug:
    """
    A deliberate bug in a recipe.

    *workload* names the workload that uses *faulty_class*, and *violates* names the guarantee that
    the checker must report as broken. Among the lock workloads, "cron" waits only briefly, "once"
    calls ``run_once``, "rush" has all clients ask at the same instant, and "hoard" holds many locks
    in one session.
    """

    faulty_class: type
    workload: str
    violates: str


# The keys are only ids; each class's docstring describes its bug.
RECIPE_BUGS: Mapping[str, RecipeBug] = {
    "waiters-lease": RecipeBug(WaiterShortensLease, "lock", checker.EXCLUSION),
    "object-owns-lock": RecipeBug(ObjectOwnsLock, "lock", checker.EXCLUSION),
    "endless-lease": RecipeBug(EndlessLease, "cron", checker.HAND_OVER),
    "lasting-record": RecipeBug(KeyLeftAfterRelease, "cron", checker.NO_LEFTOVERS),
    "no-period": RecipeBug(PeriodNotRecorded, "once", checker.EXCLUSION),
    "period-first": RecipeBug(PeriodMarkedBeforeLock, "once", checker.EVERY_PERIOD),
    "counted-tokens": RecipeBug(CountedTokens, "lock", checker.GROWING_TOKENS),
    "impatient-standby": RecipeBug(WaiterGivesUpEarly, "lock", checker.TIMELY_RETURN),
    "silent-loss": RecipeBug(SilentLoss, "lock", checker.EXCLUSION),
    "no-line": RecipeBug(NoWaitQueue, "lock", checker.FAIRNESS),
    "lease-from-ring": RecipeBug(LeaseCountedFromWakeup, "rush", checker.GROWING_TOKENS),
    "flushed-lock": RecipeBug(FlushedLock, "lock", checker.EXCLUSION),
    "forgotten-anchor": RecipeBug(IgnoresLeaseKeyExpiry, "hoard", checker.EXCLUSION),
    "poll-without-renewal": RecipeBug(PollWithoutRenewal, "election", checker.EXCLUSION),
    "invented-answer": RecipeBug(ZeroOnTimeout, "counter", checker.CORRECT_DATA),
    "read-covers-its-link": RecipeBug(
        IgnoresChangeInSameLink, "configuration", checker.CORRECT_DATA
    ),
    "unchecked-absence": RecipeBug(UncheckedAbsence, "transfers", checker.ATOMICITY),
    "rerun-after-silence": RecipeBug(RerunAfterTimeout, "transfers", checker.ATOMICITY),
    "put-outside-commit": RecipeBug(PutOutsideCommit, "queue", checker.ATOMICITY),
    "finished-at-start": RecipeBug(FinishedAtStart, "queue", checker.CORRECT_DATA),
    "claimed-item-absorbs": RecipeBug(ClaimedItemAbsorbs, "queue", checker.UNIQUE_ITEMS),
    "cancels-claimed-item": RecipeBug(CancelsClaimedItem, "queue", checker.CANCELLATION),
    "delay-loses-priority": RecipeBug(DelayLosesPriority, "queue", checker.PRIORITY_ORDER),
    "keeps-claims-ahead": RecipeBug(KeepsClaimsAhead, "queue", checker.CLAIMS_AHEAD),
}
