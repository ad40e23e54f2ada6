"""Runs a worker's claimed items in a pool of threads or tasks, and enforces their time limits."""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf

from multipaxos.errors import MultipaxosError
from multipaxos.recipes.base.worker import Worker
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.queueing.outcomes import (
    CannotStartError,
    Outcome,
    Verdict,
    WorkerDiedError,
    fail,
    judge,
    postpone,
)
from multipaxos.recipes.queueing.running import Run, WorkerQueue, read_text
from multipaxos.recipes.queueing.settling import Ending
from multipaxos.recipes.queueing.slots import Slot, SlotPool

DEATHS_MAX = 5
"""An item has failed once its worker has died this often."""
AHEAD_SECONDS = 0.02
"""A worker claims as many items as it has lately finished in this time."""
AHEAD_GROWTH_MAX = 4
"""One short job proves little, so a claim is at most this many times as large as the last."""
_OWN_PACKAGE = "multipaxos."


class JobExecutor:
    """
    Runs up to *concurrency* jobs of *worker* at a time, and passes their endings to *on_ending*.

    Only the worker's loop calls the methods. A *slot* takes one run after the other by itself. The
    loop and the slots need no lock, because whoever pops a run from a container has it alone.
    """

    def __init__(
        self,
        worker: Worker,
        queue: WorkerQueue,
        concurrency: int,
        *,
        on_ending: Callable[[Ending], None],
        on_free: Callable[[], None],
    ) -> None:
        self.unstarted: deque[Run] = deque()
        self.running: dict[Run, None] = {}
        """The runs that a slot has taken, and that have no ending yet."""
        self._worker = worker
        self._runner = worker.runner
        self._queue = queue
        self._concurrency = concurrency
        self._plain_job = queue.plain_job(worker.job)
        self._on_ending = on_ending
        self._slots = SlotPool(
            self._runner, worker.threads_or_tasks, work=self._run_unstarted, on_free=on_free
        )
        self._deadlines: dict[Run, float] = {}
        """The runs whose jobs have been called, with the ends of their time limits."""
        self._left_behind: list[Run] = []
        self._finished: list[tuple[float, float]] = []
        """When the jobs that have ended since the last claim have started and ended."""

    # -- for the loop ------------------------------------------------------------------------------

    @property
    def free_count(self) -> int:
        """How many more jobs could start now."""
        return 0 if self.unstarted else self._concurrency - self._slots.busy_count

    @property
    def next_deadline(self) -> float:
        """When the next job reaches its time limit."""
        return min(self._deadlines.copy().values(), default=inf)

    def count_left_behind(self) -> int:
        """Return how many jobs still run although they have passed their time limits."""
        self._left_behind = [run for run in self._left_behind if run.is_executing]
        return len(self._left_behind)

    def count_ahead(self) -> int:
        """Return how many jobs would probably end within AHEAD_SECONDS."""
        if not (finished := [*self._finished]):
            return 0
        starts, ends = zip(*finished, strict=True)
        fraction_needed = (max(ends) - min(starts)) / AHEAD_SECONDS
        return int(len(finished) / max(fraction_needed, 1 / AHEAD_GROWTH_MAX))

    def add(self, runs: Sequence[Run]) -> None:
        """Let the *runs* of a new claim start."""
        self._finished = []
        self.unstarted += runs
        self.start_slots()

    def start_slots(self) -> None:
        """Let free slots take the runs that have not started."""
        try:
            for _ in range(min(len(self.unstarted), self._concurrency - self._slots.busy_count)):
                self._slots.start()
        except RuntimeError as error:
            self.put_back_unstarted()
            raise MultipaxosError(f"a job's thread did not start: {error}") from None

    def put_back_unstarted(self, *, spares_next: bool = False) -> None:
        """End the runs that have not started. *spares_next* keeps those that a slot is free for."""
        spared_count = self._concurrency - len(self.running) if spares_next else 0
        with suppress(IndexError):  # A slot has taken the last one.
            while len(self.unstarted) > spared_count:
                self.put_back(self.unstarted.pop())

    def put_back(self, run: Run) -> None:
        """End *run*, which no slot has."""
        self._end(run, Outcome(Verdict.PUT_BACK, run.record))

    def end_overdue(self) -> None:
        """Fail the attempts that have reached their time limits."""
        now = self._runner.now()
        for run, deadline in self._deadlines.copy().items():
            if deadline <= now and self._deadlines.pop(run, None) is not None:
                assert run.job is not None, "a run with a deadline has a job"
                seconds = run.job.limits.time_limit_seconds
                error = TimeoutError(f"the job has reached its time limit of {seconds:g} seconds")
                error.add_note(f"The job was here:\n{run.format_stack()}")
                self._leave_behind(run)
                self._end(
                    run, judge(error, run.record, run.job.limits, self._runner.time_of_day_ms())
                )

    def leave_threads_behind(self) -> list[Run]:
        """Wait no longer for the jobs that run in threads. Return their runs, without endings."""
        runs = [run for run in self._deadlines if run.job and not run.job.is_async]
        for run in runs:
            self._leave_behind(run)
            del self._deadlines[run], self.running[run]
        return runs

    def close(self) -> None:
        """Let the slots end."""
        self._slots.close()

    def _leave_behind(self, run: Run) -> None:
        assert run.slot is not None, "a run with a deadline has a slot"
        run.leave_behind()
        self._slots.leave_behind(run.slot)
        self._left_behind.append(run)

    # -- in a slot ---------------------------------------------------------------------------------

    async def _run_unstarted(self, slot: Slot) -> None:
        is_counted = True
        while is_counted:
            try:
                run = self.unstarted.popleft()
            except IndexError:
                return
            run.slot = slot
            is_counted = await self.run_here(run)

    async def run_here(self, run: Run) -> bool:
        """Run and end *run* in this thread or task; return False if it was left behind."""
        run.started_at = self._runner.now()
        self.running[run] = None
        outcome = Outcome(Verdict.PUT_BACK, run.record)
        has_begun = False
        try:
            if not self._may_start(run):
                return True
            if unstarted_outcome := await self._prepare(run):
                outcome = unstarted_outcome
            elif self._may_start(run):
                has_begun = True
                outcome = await self._call_job(run)
        finally:
            is_own = not has_begun or self._deadlines.pop(run, None) is not None
            if is_own and not self._slots.is_forked:
                self._end(run, outcome)
                self._finished.append((run.started_at, self._runner.now()))
        return is_own and not self._slots.is_forked

    def _may_start(self, run: Run) -> bool:
        # Once the lease is over, the item may have been returned, and then cancelled.
        return not self._worker.should_stop and self._queue.leases.is_held(run.claim.lease)

    async def _prepare(self, run: Run) -> Outcome | None:
        """Give *run* its item and its job. Return an outcome if the job cannot be called."""
        record = run.record
        try:
            text = record.text
            if text is None:
                with RecipeCall(self._runner, self._runner.call_limiter) as call:
                    text = await read_text(self._queue.layout, run.entry.number, record, call)
            if text is None:
                return Outcome(Verdict.DONE, record)
            run.item = self._queue.make_item(run.claim, run.entry, text, is_for_job=True)
            if record.deaths >= DEATHS_MAX:
                problem = f"{record.deaths} workers have died, or have stalled for a lease"
                return fail(WorkerDiedError(problem), record)
            run.job = self._queue.job_for(run.item, record, self._plain_job)
        except CannotStartError as error:
            return postpone(error.__cause__ or error, record, self._runner.time_of_day_ms())
        except MultipaxosError as error:  # The long text could not be read.
            return postpone(error, record, self._runner.time_of_day_ms())
        return None

    async def _call_job(self, run: Run) -> Outcome:
        assert run.job is not None, "the run is prepared"
        runner = self._runner
        cancel_event = leave_event = None
        if runner.is_async:
            run.leave_events = cancel_event, leave_event = runner.new_event(), runner.new_event()
        self._deadlines[run] = runner.now() + run.job.limits.time_limit_seconds
        try:
            await self._worker.call_function(
                run.call,
                is_async=run.job.is_async,
                cancel_event=cancel_event,
                leave_event=leave_event,
            )
        except self._worker.job_errors as error:
            return judge(
                _without_own_frames(error),
                run.record,
                run.job.limits,
                self._runner.time_of_day_ms(),
            )
        return Outcome(Verdict.DONE, run.record)

    def _end(self, run: Run, outcome: Outcome) -> None:
        self._on_ending(run.ending(outcome, self._queue, self._runner.time_of_day_ms()))
        self.running.pop(run, None)


def _without_own_frames(error: BaseException) -> BaseException:
    """Let the traceback of *error* begin in the job."""
    entry = error.__traceback__
    while entry and entry.tb_next and _OWN_PACKAGE in str(entry.tb_frame.f_globals.get("__name__")):
        entry = entry.tb_next
    return error.with_traceback(entry)
