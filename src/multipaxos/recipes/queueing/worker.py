"""
The worker of ``Queue.start``. It claims items for its free slots, and runs a job for each.

One loop claims, and another records the ends of the jobs. Whatever becomes ready while a loop is
writing shares its next write, so many slots need few more writes than one.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Protocol

from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.errors import MultipaxosError
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.base.worker import ERROR_BACKOFF_SECONDS, Worker, is_caused_by_exit
from multipaxos.recipes.execution.callbacks import log_callback_errors, summarize_error
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner, is_refusal, log
from multipaxos.recipes.leasing.leases import LeaseSet, OnLost
from multipaxos.recipes.queueing.claiming import Claim, Claimer
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.layout import QueueLayout, Record, parse_record
from multipaxos.recipes.queueing.settling import Ending, settle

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


class _Condition:
    """Lets one thread or task wait for something that others change."""

    def __init__(self, runner: RecipeRunner) -> None:
        self._runner = runner
        self._event = runner.new_event()

    def notify(self) -> None:
        self._event.set()

    async def wait_until(self, predicate: Callable[[], object]) -> None:
        while True:
            self._event = self._runner.new_event()  # Before the test, so that no change is missed.
            if predicate():
                return
            await self._runner.wait_for(self._event, inf)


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
        self._running: set[object] = set()
        """One object for each job that is running."""
        self._endings: deque[Ending] = deque()
        """The ends of the jobs that are not recorded yet."""
        self._is_recording = False
        self._give_up_at = inf
        """Set once the last job has ended: how long ``stop`` waits for an outage to end."""
        self._slots = _Condition(self.runner)
        self._news_for_recorder = _Condition(self.runner)

    # -- claiming ----------------------------------------------------------------------------------

    async def claim_and_start_jobs(self) -> None:
        """Wait for a free slot and for items, and start their jobs."""
        if not self._is_recording:
            self.runner.new_job(self._record_until_wound_down).start()
            self._is_recording = True
        await self._slots.wait_until(self._count_free_slots)
        with RecipeCall(self.runner, self.runner.call_limiter) as call:
            self.call = call
            if self.should_stop:
                return
            claim = await self._claimer.wait_for_claim(self._count_free_slots, call)
        if claim is not None:
            self._claimer.own_claims.add(claim.name)
            self._start_jobs(claim)
            self.errors.forget()

    async def run_next_job(self) -> bool:
        """Without the loops, run the job for one due item; return False if there is none."""
        with RecipeCall(self.runner, self.runner.call_limiter, 0) as call:
            claim = await self._claimer.wait_for_claim(lambda: 1, call)
        if claim is None:
            return False
        (stored,) = claim.stored_records
        await self._record([Ending(claim, stored, await self._run_job(claim, stored))])
        return True

    async def wind_down(self) -> None:
        """Wait until the running jobs have ended, and that is recorded."""
        await self._slots.wait_until(lambda: not self._running)
        self._give_up_at = self.runner.now() + self.queue.leases.lease_seconds
        self._news_for_recorder.notify()
        await self._slots.wait_until(lambda: not self._is_recording)

    def _count_free_slots(self) -> int:
        return self.concurrency - len(self._running)

    # -- running a job -----------------------------------------------------------------------------

    def _start_jobs(self, claim: Claim) -> None:
        failure = None
        for stored in [*claim.stored_records]:
            slot = object()
            self._running.add(slot)
            try:
                self.runner.new_job(partial(self._run_in_slot, slot, claim, stored)).start()
            except RuntimeError as error:
                self._end_job(slot, Ending(claim, stored, self._put_back(stored)))
                failure = error
        if failure is not None:
            raise MultipaxosError(f"a job's thread did not start: {failure}")

    async def _run_in_slot(self, slot: object, claim: Claim, stored: str, _: RecipeCall) -> None:
        caller = self.runner.current_caller()
        self.threads_or_tasks.add(caller)
        commands = self._put_back(stored)
        try:
            if not self.should_stop:
                commands = await self._run_job(claim, stored)
        finally:
            self.threads_or_tasks.discard(caller)
            self._end_job(slot, Ending(claim, stored, commands))

    async def _run_job(self, claim: Claim, stored_record: str) -> tuple[Command, ...]:
        """Run the job for an item, and return the commands that keep the item, if any."""
        record = parse_record(stored_record)
        record = record._replace(deaths=record.deaths + claim.name.deaths)
        item = replace(self.queue.make_item(record, claim), _is_for_job=True)
        commands = await self._attempt(item, record, stored_record)
        return *commands, *self.queue.closing_commands(item)

    async def _attempt(self, item: Item, record: Record, stored_record: str) -> tuple[Command, ...]:
        if record.deaths >= DEATHS_MAX:
            return self._fail(item, record, WorkerDiedError(f"{record.deaths} workers have died"))
        try:
            item.value  # noqa: B018 - it raises if the item does not fit the type
            await self.call_job(item)
        except self.job_errors as error:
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

    def _end_job(self, slot: object, ending: Ending) -> None:
        self._endings.append(ending)
        self._running.discard(slot)
        self._news_for_recorder.notify()
        self._slots.notify()

    # -- recording ---------------------------------------------------------------------------------

    async def _record_until_wound_down(self, _: RecipeCall) -> None:
        try:
            while True:
                await self._news_for_recorder.wait_until(
                    lambda: self._endings or self._give_up_at < inf
                )
                if not self._endings:
                    return
                count = min(len(self._endings), ENDINGS_PER_WRITE_MAX)
                await self._record([self._endings.popleft() for _ in range(count)])
        finally:
            self._is_recording = False
            self._slots.notify()

    async def _record(self, endings: list[Ending]) -> None:
        """Record *endings*. After an error, queue them again, unless the worker has given up."""
        try:
            with RecipeCall(self.runner, self.runner.call_limiter) as call:
                gone = await settle(endings, self._layout, self.queue.leases, call)
        except MultipaxosError as error:
            if (
                is_refusal(error) and len(endings) > 1
            ):  # One of them may be too large for a full store.
                for ending in endings:
                    await self._record([ending])
                return
            if not isinstance(error, ClosedError) and self.runner.now() < self._give_up_at:
                await self._postpone(endings, error)
                return
            gone = endings
            for ending in endings:
                ending.claim.stored_records.clear()
        self._conclude(endings, gone)

    async def _postpone(self, endings: list[Ending], error: MultipaxosError) -> None:
        if self.errors.is_due(str(error)):
            log.error(
                "the queue %r cannot finish items, and will retry: %s", self._layout.key, error
            )
        await self.runner.wait_for(self.runner.new_event(), ERROR_BACKOFF_SECONDS)
        self._endings += endings

    def _conclude(self, endings: list[Ending], gone: list[Ending]) -> None:
        for ending in gone:
            number = parse_record(ending.stored_record).number
            log.warning(
                "the job for item %d of the queue %r has ended, but may be repeated",
                number,
                self._layout.key,
            )
        for claim, _, _ in endings:
            if not claim.stored_records:
                self.queue.leases.forget(claim.lease)
                self._claimer.own_claims.discard(claim.name)
