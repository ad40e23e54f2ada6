"""
The worker of ``Queue.start``. It claims items, and runs their jobs in a pool of threads or tasks.

Each thread or task is a *slot*. While items are waiting, a single write records all jobs that have
ended, and claims an item for each free slot. So the jobs of a busy worker share their writes.
"""

from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Protocol

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.base.worker import ERROR_BACKOFF_SECONDS, Worker
from multipaxos.recipes.execution.callbacks import log_callback_errors, summarize_error
from multipaxos.recipes.execution.calls import RecipeCall, is_outage, log, none_if_refused
from multipaxos.recipes.hosting.jobs import is_caused_by_exit
from multipaxos.recipes.leasing.leases import LeaseSet, OnLost
from multipaxos.recipes.leasing.wait_queue import LOST_RACE, Blocked
from multipaxos.recipes.queueing.claiming import Claim, Claimer
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.layout import QueueLayout, Record, parse_record
from multipaxos.recipes.queueing.settling import Ending, Settlement, settle
from multipaxos.recipes.queueing.slots import Condition, SlotPool

DEATHS_MAX = 5
"""An item has failed once its worker has died this often."""
ENDINGS_PER_WRITE_MAX = 256


class WorkerDiedError(MultipaxosError):
    """Stands for the error of an item whose workers have died too often."""


class WorkerQueue(Protocol):
    """What a worker needs of its queue."""

    layout: QueueLayout
    leases: LeaseSet
    on_lost: OnLost

    def make_item(self, record: Record, claim: Claim) -> Item:
        """Return the item for *record*."""

    def retry_seconds_after(self, item: Item, error: BaseException) -> float | None:
        """Return the pause before the next attempt at *item*; None if the item has failed."""

    def report_failure(self, item: Item, error: BaseException) -> None:
        """Report that *item* is about to be kept as failed."""

    def closing_commands(self, item: Item) -> tuple[Command, ...]:
        """Return further commands for the write that records the end of the job for *item*."""


@dataclass(eq=False, kw_only=True)
class QueueWorker(Worker):
    """Runs up to *concurrency* jobs at a time, for the items of *queue*."""

    queue: WorkerQueue
    concurrency: int

    @override
    def __post_init__(self) -> None:
        super().__post_init__()
        queue = self.queue
        self._layout = queue.layout
        self._claimer = Claimer(queue.layout, queue.leases, auto_renews=True, on_lost=queue.on_lost)
        self._slots = SlotPool(self.runner, self.threads_or_tasks, self._note_free_slot)
        self._slot_is_free = Condition(self.runner)
        self._endings: list[Ending] = []
        """The ends of the jobs that are not recorded yet."""
        self._open_jobs: Counter[Claim] = Counter()
        """How many jobs of each claim are running, or among those endings."""

    @property
    @override
    def is_busy(self) -> bool:
        return bool(self._open_jobs)

    # -- the loop ----------------------------------------------------------------------------------

    async def work_or_wait(self) -> None:
        """Once a slot is free, record what has ended. Then start jobs, or wait for a change."""
        await self._slot_is_free.wait_until(self._count_free_slots)
        if self.should_stop:
            return
        with self._new_call() as call:
            if self._claimer.knows_waiting_items:
                result = await self._record_and_claim(call)
            else:
                await self._record_endings(call)
                result = await self._claimer.try_to_claim(self._count_free_slots(), call)
        if isinstance(result, Claim):
            self._start_jobs(result)
        else:
            await self._wait_while_blocked(result)
        self.errors.forget()

    async def run_next_job(self) -> bool:
        """Without the loop, run the job for one due item; return False if there is none."""
        with self._new_call() as call:
            result = await self._claimer.try_to_claim(1, call)
        if not isinstance(result, Claim):
            # Without values to watch, the queue has just changed, and is worth another look.
            return result.has_lost_race and await self.run_next_job()
        self._open_jobs[result] = 1
        await self._run_in_slot(result, result.stored_records[0])
        with self._new_call() as call:
            await self._record_endings(call)
        return True

    async def put_back_unstarted(self) -> None:
        """Put back the items whose slots were cancelled before they could begin."""
        for work in self._slots.withdraw_unstarted():
            await work()

    async def wind_down(self) -> None:
        """Wait for the running jobs and record them. After the last, wait a lease for an outage."""
        give_up_at = inf
        while self._slots.busy_count or self._endings:
            await self._slot_is_free.wait_until(lambda: self._endings or not self._slots.busy_count)
            if not self._slots.busy_count:
                give_up_at = min(give_up_at, self.runner.now() + self.queue.leases.lease_seconds)
            with self._new_call() as call:
                try:
                    await self._record_endings(call)
                except MultipaxosError as error:
                    if is_outage(error) and self.runner.now() < give_up_at:
                        await call.sleep(ERROR_BACKOFF_SECONDS)
                    else:
                        endings = [*self._endings]
                        self._conclude(endings, unrecorded=endings)
        self._slots.close()

    async def _wait_while_blocked(self, blocked: Blocked) -> None:
        with self._new_call() as call:
            self.call = call  # The end of a job cancels it, and so does ``stop``.
            if not (self._endings or self.should_stop):
                await self._claimer.wait(blocked, call)
        self.call = None

    def _note_free_slot(self) -> None:
        self._slot_is_free.notify()
        if (call := self.call) is not None and not self._slots.is_forked:
            call.cancel()

    def _count_free_slots(self) -> int:
        return self.concurrency - self._slots.busy_count

    def _new_call(self) -> RecipeCall:
        return RecipeCall(self.runner, self.runner.call_limiter)

    # -- running a job -----------------------------------------------------------------------------

    def _start_jobs(self, claim: Claim) -> None:
        self._claimer.own_claims.add(claim.name)
        self._open_jobs[claim] = len(claim.stored_records)
        failure = None
        for stored in claim.stored_records:
            try:
                self._slots.start(partial(self._run_in_slot, claim, stored))
            except RuntimeError as error:
                self._endings.append(Ending(claim, stored, self._put_back(stored)))
                failure = error
        if failure is not None:
            raise MultipaxosError(f"a job's thread did not start: {failure}")

    async def _run_in_slot(self, claim: Claim, stored_record: str) -> None:
        commands = self._put_back(stored_record)
        try:
            if not self.should_stop:
                commands = await self._run_job(claim, stored_record)
        finally:
            self._endings.append(Ending(claim, stored_record, commands))

    async def _run_job(self, claim: Claim, stored_record: str) -> tuple[Command, ...]:
        """Run the job for an item, and return the commands that keep the item, if any."""
        record = parse_record(stored_record)
        record = record._replace(deaths=record.deaths + claim.name.deaths)
        item = replace(self.queue.make_item(record, claim), _is_for_job=True)
        commands = await self._attempt(item, record, stored_record)
        return *commands, *self.queue.closing_commands(item)

    async def _attempt(self, item: Item, record: Record, stored_record: str) -> tuple[Command, ...]:
        if record.deaths >= DEATHS_MAX:
            problem = f"{record.deaths} workers have died, or have stalled for a lease"
            return self._fail(item, record, WorkerDiedError(problem))
        try:
            item.value  # noqa: B018 - it raises if the item does not fit the type
            await self.call_job(item)
        except self.job_errors as error:
            if self._slots.is_forked:
                raise
            if is_caused_by_exit(error):
                return self._put_back(stored_record)
            return self._retry_or_fail(item, record._replace(failures=item.attempt), error)
        return ()

    def _put_back(self, stored_record: str) -> tuple[Command, ...]:
        return (("LPUSH", self._layout.waiting, stored_record),)

    def _retry_or_fail(
        self, item: Item, record: Record, error: BaseException
    ) -> tuple[Command, ...]:
        seconds = self.queue.retry_seconds_after(item, error)
        if seconds is None:
            return self._fail(item, record, error)
        log.warning(
            "attempt %d at item %d of the queue %r has raised; the next follows in %g seconds",
            item.attempt,
            item.number,
            self._layout.key,
            seconds,
            exc_info=error,
        )
        due_ms = int(1000 * (self.runner.time_of_day() + seconds))
        return self._layout.delay(record._replace(due_ms=due_ms))

    def _fail(self, item: Item, record: Record, error: BaseException) -> tuple[Command, ...]:
        log.error(
            "item %d of the queue %r has failed, and is kept: see 'multipaxos queues'",
            item.number,
            self._layout.key,
            exc_info=error,
        )
        with log_callback_errors():
            self.queue.report_failure(item, error)
        now_ms = int(1000 * self.runner.time_of_day())
        return self._layout.keep_as_failed(record, summarize_error(error), now_ms)

    # -- recording ---------------------------------------------------------------------------------

    async def _record_and_claim(self, call: RecipeCall) -> Claim | Blocked:
        """Try to do both with one write. If that fails, the next round does them one by one."""
        count = self._count_free_slots()  # First, so that all freed slots have their endings below.
        endings = self._endings[:ENDINGS_PER_WRITE_MAX]
        settlement = Settlement(endings, self._layout, self.queue.leases)
        claiming = self._claimer.claim_waiting_items(
            count, call, conditions=settlement.conditions, commands=settlement.commands
        )
        result = await none_if_refused(claiming)
        if isinstance(result, Claim):
            settlement.confirm()
            self._conclude(endings, unrecorded=settlement.gone)
        return result or LOST_RACE

    async def _record_endings(self, call: RecipeCall) -> None:
        settle_all = partial(settle, layout=self._layout, leases=self.queue.leases, call=call)
        endings = self._endings[:ENDINGS_PER_WRITE_MAX]
        unrecorded = await none_if_refused(settle_all(endings))
        if unrecorded is not None:
            self._conclude(endings, unrecorded=unrecorded)
            return
        # A store that is full beyond its reserve still takes the writes that only delete.
        for ending in endings:
            unrecorded = await none_if_refused(settle_all([ending]))
            self._conclude([ending], unrecorded=[ending] if unrecorded is None else unrecorded)

    def _conclude(self, first_endings: list[Ending], *, unrecorded: list[Ending]) -> None:
        """Forget the *first_endings*, and the claims that have no other jobs."""
        del self._endings[: len(first_endings)]
        for claim, _, _ in first_endings:
            self._open_jobs[claim] -= 1
            if not self._open_jobs[claim]:
                del self._open_jobs[claim]
                self.queue.leases.forget(claim.lease)
                self._claimer.own_claims.discard(claim.name)
        for ending in unrecorded:
            log.warning(
                "the job for item %d of the queue %r has ended, but may be repeated",
                parse_record(ending.stored_record).number,
                self._layout.key,
            )
