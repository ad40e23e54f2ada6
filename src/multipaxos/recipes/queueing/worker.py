"""
The loop of ``Queue.start``. It claims items for the executor, and has their endings recorded.

While items are waiting, a single write records the jobs that have ended, and claims the next items.
A worker whose jobs are short claims more items than it can start at once. If a job then turns out
to be long, the items that have not started go back.
"""

from dataclasses import dataclass
from math import inf

from typing_extensions import override

from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.base.worker import ERROR_BACKOFF_SECONDS, Worker
from multipaxos.recipes.execution.calls import RecipeCall, is_outage, log, none_if_refused
from multipaxos.recipes.queueing.claiming import SURVEY_INTERVAL_SECONDS, SUSPECT_DEATHS, Claimer
from multipaxos.recipes.queueing.executor import DEATHS_MAX, JobExecutor
from multipaxos.recipes.queueing.lookout import Lookout
from multipaxos.recipes.queueing.outcomes import WorkerDiedError  # noqa: F401 - see that class
from multipaxos.recipes.queueing.recording import Recorder
from multipaxos.recipes.queueing.running import Run, WorkerQueue
from multipaxos.recipes.queueing.settling import Claim, Ending
from multipaxos.recipes.queueing.slots import Condition

RECORD_DELAY_SECONDS = 0.02
"""How long an ending waits for the write of a claim, before it gets a write of its own."""
PAUSE_SECONDS_PER_ITEM = 0.01
"""
After a claim has emptied the queue, new items may gather this long for each item that it had.

So a steady stream shares its claims, and a lone item does not wait.
"""
PAUSE_SECONDS_MAX = 0.05
"""A worker also pauses this long if another worker was quicker."""
LONG_SECONDS = 0.1
"""A job is long after this time. The items that were claimed ahead wait no longer."""
LEFT_BEHIND_MAX = 32
"""With this many jobs that still run after their time limits, a worker claims nothing."""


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
        self._has_news = Condition(self.runner)
        self._claimer = Claimer(queue.layout, queue.leases, auto_renews=True, on_lost=queue.on_lost)
        self._recorder = Recorder(queue.layout, queue.leases, self._claimer.own_claims)
        self._lookout = Lookout(queue.layout, self.runner, self._note_wake)
        self._executor = JobExecutor(
            self,
            queue,
            self.concurrency,
            on_ending=self._recorder.add,
            on_free=self._has_news.notify,
        )
        self._claimed_at = -inf
        self._pause_ends_at = -inf
        self._last_free_at = inf
        """When the worker last had room for an item."""
        self._suspect: Run | None = None
        """A run that waits until nothing else runs."""
        self._runs_suspect = False
        self._is_clogged = False

    @property
    @override
    def is_busy(self) -> bool:
        return self._recorder.has_claims

    @property
    @override
    def awaits_job(self) -> bool:
        return any(run.job and run.job.is_async for run in self._executor.running)

    @override
    def request_stop(self) -> None:
        super().request_stop()
        self._has_news.notify()

    def _note_wake(self, change: Change) -> None:
        self._claimer.note_wake(change)
        self._has_news.notify()

    # -- the loop ----------------------------------------------------------------------------------

    async def work_or_wait(self) -> None:
        """Do what is due, and then wait until something else may be."""
        executor = self._executor
        executor.end_overdue()
        executor.start_slots()
        if self.runner.now() >= self._claimed_at + LONG_SECONDS:
            executor.put_back_unstarted(spares_next=True)
        with self._new_call() as call:
            if count := self._count_wanted():
                self._last_free_at = self.runner.now()
                await self._look_and_claim(count, call)
            elif self.runner.now() >= self._last_free_at + SURVEY_INTERVAL_SECONDS:
                await self._lookout.leave()
            if self.runner.now() >= self._record_at:
                await self._record(call)
            await self._start_suspect(call)
            await self._announce_long_runs(call)
        await self._has_news.wait(self._seconds_to_rest())

    def _seconds_to_rest(self) -> float:
        executor = self._executor
        now = self.runner.now()
        times = [now + SURVEY_INTERVAL_SECONDS, executor.next_deadline]
        if executor.unstarted or not all(run.is_announced for run in [*executor.running]):
            long_at = self._claimed_at + LONG_SECONDS
            times.append(long_at if long_at > now else now + LONG_SECONDS)
        if not executor.unstarted:
            times.append(self._record_at)
        if self._count_wanted():
            if self._claimer.expects_items:
                times.append(self._next_claim_at)
            is_watching = self._lookout.is_watching
            times.append(now + self._claimer.seconds_until_survey(is_watching=is_watching))
        return max(0, min(times) - now)

    @property
    def _next_claim_at(self) -> float:
        return -inf if self._claimer.has_seen_items else self._pause_ends_at

    @property
    def _record_at(self) -> float:
        """When the endings get a write of their own, unless a claim takes them along."""
        return max(self._recorder.oldest_ending_at + RECORD_DELAY_SECONDS, self._pause_ends_at)

    def _count_wanted(self) -> int:
        """Return how many items to claim now."""
        executor = self._executor
        was_clogged = self._is_clogged
        self._is_clogged = executor.count_left_behind() >= LEFT_BEHIND_MAX
        if self._is_clogged and not was_clogged:
            log.error(
                "%s takes no items here, because %d jobs still run after their time limits. "
                "Restart this process, and give their blocking calls timeouts",
                self.recipe.description,
                LEFT_BEHIND_MAX,
            )
        self._runs_suspect &= executor.free_count < self.concurrency
        if self._is_clogged or self._suspect or self._runs_suspect or not executor.free_count:
            return 0
        return max(executor.free_count, executor.count_ahead())

    async def _look_and_claim(self, count: int, call: RecipeCall) -> None:
        claimer = self._claimer
        now_ms = self.runner.time_of_day_ms()
        seats = None
        if claimer.needs_survey:
            await self._record(call)  # First, because a full store may refuse the survey's writes.
            seats = await claimer.survey(now_ms, call)
        surveyed_link = claimer.link
        may_claim = self.runner.now() >= self._next_claim_at and not self.should_stop
        if may_claim and claimer.expects_items and not claimer.is_behind:
            await self._record_and_claim(count, now_ms, call)
        if seats is not None and not self.should_stop:
            await self._lookout.keep_or_take_seat(seats, surveyed_link, call)
            self.errors.forget()

    async def _record_and_claim(self, count: int, now_ms: int, call: RecipeCall) -> None:
        """Try to do both with one write. If that fails, record the endings alone."""
        endings = self._recorder.next_endings()
        settlement = self._recorder.settlement_of(endings)
        claiming = self._claimer.claim(count, now_ms, call, settlement)
        claim = await (none_if_refused(claiming) if endings else claiming)
        pause_seconds = PAUSE_SECONDS_PER_ITEM * len(claim.entries) if claim else inf
        self._pause_ends_at = self.runner.now() + min(pause_seconds, PAUSE_SECONDS_MAX)
        if claim is not None:
            settlement.confirm()
            self._recorder.conclude(endings)
            self._executor.add(self._open(claim))
        else:
            await self._record(call)

    async def _record(self, call: RecipeCall) -> None:
        if endings := self._recorder.next_endings():
            await self._recorder.record(endings, call)
            if not self._lookout.is_watching:
                self._claimer.forget()  # It has not seen what was put while its jobs ran.

    def _open(self, claim: Claim) -> list[Run]:
        """Return the runs of *claim* that may start now. None after a suspect does."""
        self._recorder.add_claim(claim)
        self._claimed_at = self.runner.now()
        runs = []
        for entry in claim.entries.values():
            if entry.record is None:
                self._recorder.add(Ending(claim, entry))
                continue
            run = Run(claim, entry, entry.record)
            if self._suspect:
                self._executor.put_back(run)
            elif SUSPECT_DEATHS <= run.record.deaths < DEATHS_MAX:
                self._suspect = run
                message = "%s will run alone, because its workers have died. Other items wait"
                log.warning(message, run.describe(self._layout.key))
            else:
                runs.append(run)
        return runs

    async def _start_suspect(self, call: RecipeCall) -> None:
        """Once nothing else runs, count the suspect's next death in advance, and start it."""
        run = self._suspect
        if run is None or self._executor.free_count < self.concurrency:
            return
        lease = run.claim.lease
        record = run.record._replace(deaths=run.record.deaths + 1)
        write = ("SET", self._layout.record(run.entry.number), record.serialized, "XX")
        await none_if_refused(call.transact({lease.key: lease.value}, write))
        self._suspect = None
        self._runs_suspect = True
        self._executor.add([run])

    async def _announce_long_runs(self, call: RecipeCall) -> None:
        started_by = self.runner.now() - LONG_SECONDS / 2
        commands: list[Command] = []
        for run in [*self._executor.running]:
            if run.item and run.job and not run.is_announced and run.started_at <= started_by:
                run.is_announced = True
                commands += self.queue.running_commands(run.item)
        if commands:
            await none_if_refused(call.transact({}, *commands))

    def _new_call(self) -> RecipeCall:
        return RecipeCall(self.runner, self.runner.call_limiter)

    # -- without the loop --------------------------------------------------------------------------

    async def run_next_job(self) -> bool:
        """Run the job for one due item in this thread; return False if there is none."""
        with self._new_call() as call:
            claim = await self._claimer.survey_and_claim_one(call)
        if claim is None:
            return False
        self._recorder.add_claim(claim)
        (entry,) = claim.entries.values()
        assert entry.record is not None, "a claim of one has an item"
        await self._executor.run_here(Run(claim, entry, entry.record))
        with self._new_call() as call:
            await self._record(call)
        return True

    async def wind_down(self, *, has_loop_ended: bool) -> None:
        """Wait for the running jobs and record them. After the last, wait a lease for an outage."""
        executor = self._executor
        executor.put_back_unstarted()
        if self._suspect:
            executor.put_back(self._suspect)
            self._suspect = None
        if has_loop_ended and not self.is_awaited:
            for run in executor.leave_threads_behind():
                self._recorder.close(run.claim)
        await self._lookout.leave()
        give_up_at = inf
        while self._recorder.has_claims:
            executor.end_overdue()
            if not executor.running:
                give_up_at = min(give_up_at, self.runner.now() + self.queue.leases.lease_seconds)
            await self._record_or_wait(give_up_at)
        executor.close()

    async def _record_or_wait(self, give_up_at: float) -> None:
        if not self._recorder.next_endings():
            seconds = min(self._executor.next_deadline - self.runner.now(), LONG_SECONDS)
            await self._has_news.wait(max(0, seconds))
            return
        with self._new_call() as call:
            try:
                await self._record(call)
            except MultipaxosError as error:
                if is_outage(error) and self.runner.now() < give_up_at:
                    await call.sleep(ERROR_BACKOFF_SECONDS)
                else:
                    self._recorder.give_up(self._recorder.next_endings())
