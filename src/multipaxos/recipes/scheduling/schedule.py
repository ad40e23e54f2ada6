"""
Distributed cron: a job runs in one of many processes, once for each due time.

There is no leader, so a dead process delays nothing unless it was running the job. Each process
sleeps until the next due time, and then tries to take the lock ``<key>#running``.

The *record* in ``<key>#last`` names the last run that was begun. A process begins a run by changing
the record that it has read, in a transaction that checks its lock. The new record has a later due
time, or the next attempt at a run that has not ended. So no attempt begins twice.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from datetime import datetime, tzinfo
from functools import partial
from typing import Any, NamedTuple, TypeAlias, Unpack

from msgspec.structs import replace
from typing_extensions import override

from multipaxos.client.transport.backend import blocking
from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.recipe_formats import LAST_RUN_SUFFIX
from multipaxos.recipes.base.recipe import Recipe, RecipeOptions, StoreOrSession
from multipaxos.recipes.base.worker import (
    SLEEP_SECONDS_MAX,
    Worker,
    WorkerRecipe,
    check_count,
    check_job,
)
from multipaxos.recipes.execution.callbacks import log_callback_errors, summarize_error
from multipaxos.recipes.execution.calls import RecipeCall, log, none_if_refused
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.hosting.jobs import is_caused_by_exit
from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.scheduling.due_times import SKIPPED_COUNT_MAX, DueTimes
from multipaxos.recipes.scheduling.schedule_record import (
    LOCK_SUFFIX,
    RunOutcome,
    ScheduleRecord,
    parse_schedule_record,
)

POLL_SECONDS_MIN = 1.0
POLL_SECONDS_MAX = 5.0
"""The longer another process has been running the job, the less often its lock is checked."""
LEASE_SECONDS_MIN = 10.0
OVERRUN_SECONDS = 30.0
"""A job that is still running this long after the next due time is reported."""
CONTENDERS_MAX = 4
"""
How many schedules of one store try for their locks at a time.

If all tried at once, each would find its lock free, and most would then waste a write.
"""

_ScheduledJob: TypeAlias = Callable[[datetime, int], Any]

_running_jobs: list[tuple[str, str, object]] = []
"""
The process, the schedule's key and the job of each run that is in progress.

A run that has lost its lock may still be running, so the same process must not repeat it yet.
"""


class Run(NamedTuple):
    """The *attempt* at the run that was *due*, by the process *name*, and its *outcome*."""

    due: datetime
    name: str
    attempt: int
    outcome: RunOutcome


@dataclass(eq=False)
class _Worker(Worker):
    handled_until_ms: int = 0
    """No run is needed up to this time; 0 if unknown. Used if the stored record is deleted."""


class BaseSchedule(WorkerRecipe[_Worker]):
    """Runs a job at the times that are due, in one of the processes that have started it."""

    _noun = "schedule"
    key_separators = "#"

    def __init__(
        self,
        store: StoreOrSession,
        *,
        key: str,
        cron: str | None = None,
        every_seconds: float | None = None,
        zone: tzinfo | str | None = None,
        attempts: int = 3,
        **options: Unpack[RecipeOptions],
    ) -> None:
        """
        Describe the schedule, and send nothing yet.

        The times match the expression *cron* in *zone*, by default UTC, or are the multiples of
        *every_seconds* since 1970. A run whose process dies is begun *attempts* times in all.

        Without a session, the default lease is the shortest time between two runs, but at least 10
        and at most 60 seconds.
        """
        self._due_times = DueTimes(cron, every_seconds, zone)
        if options.get("lease_seconds") is None and not isinstance(store, Recipe):
            gap_seconds = self._due_times.shortest_gap_seconds()
            options["lease_seconds"] = max(LEASE_SECONDS_MIN, gap_seconds)
        super().__init__(store, key=key, **options)
        check_count("attempts", attempts)
        self._attempts_max = attempts
        self._record_key = self.key + LAST_RUN_SUFFIX
        self._lock_key = self.key + LOCK_SUFFIX

    def _start(self, job: _ScheduledJob) -> None:
        check_job(job, "due", "token", may_be_async=self.is_async)
        self._start_worker(partial(_Worker, job, self))

    # -- waiting for a run -------------------------------------------------------------------------

    @override
    async def _work_or_wait(self, worker: _Worker) -> None:
        """Begin the next run if it is due. Otherwise wait until something may have changed."""
        limiter = self.runner.shared_object(
            BaseSchedule, lambda: ConcurrencyLimiter(CONTENDERS_MAX, self.runner.new_event)
        )
        with RecipeCall(self.runner, limiter) as call:
            worker.call = call
            reply = await call.execute("MGET", self._record_key, self._lock_key)
            stored_json, lock_value = reply.result
            last_record = self._parse(stored_json)
            if last_record is not None:
                worker.handled_until_ms = last_record.handled_until_ms
            if worker.stop_requested.is_set():
                return
            if lock_value is not None or self._running_job(worker) in _running_jobs:
                # The holder may be about to record a run, which a FLUSHDB could hide from us.
                worker.handled_until_ms = max(worker.handled_until_ms, self._local_time_ms())
                await call.wait(worker.stop_requested, self._poll_seconds(last_record))
                return
            if last_record is None:
                await self._create_record(worker, call)
                return
            run: ScheduleRecord | None
            if last_record.outcome == "running":
                run = await self._next_attempt(last_record)
            else:
                last_record = await self._with_local_timetable(worker, last_record)
                run = await self._due_run_or_wait(worker, last_record, stored_json, call)
            if run is None or worker.should_stop:
                return
            lease = self.leases.new_lease(self._lock_key, auto_renews=True, on_lost=self.on_lost)
            lease.ended_event = self.runner.new_event()
            conditions = self._unchanged_conditions(stored_json)
            if not await self.leases.acquire(lease, conditions, call=call):
                return
        await self._run_and_release(worker, lease, stored_json, last_record, run)

    async def _run_and_release(
        self,
        worker: _Worker,
        lease: HeldLease,
        stored_json: str,
        last_record: ScheduleRecord,
        run: ScheduleRecord,
    ) -> None:
        running_job = self._running_job(worker)
        _running_jobs.append(running_job)
        worker.is_running_job = True
        try:
            if worker.should_stop:
                return
            if await self._replace_record(worker, lease, stored_json, run):
                worker.handled_until_ms = run.due
                worker.errors.forget()
                self._log_retry_or_skips(last_record, run)
                await self._run_and_record(worker, lease, last_record, run)
        finally:
            _running_jobs.remove(running_job)
            worker.is_running_job = False
            with self._new_call() as call:
                await self.leases.release(lease, call=call)

    def _running_job(self, worker: _Worker) -> tuple[str, str, object]:
        return self.runner.name, self.key, worker.job

    def _unchanged_conditions(self, stored_json: str | None) -> dict[str, str | None]:
        """Return the conditions that the lock is free, and the record is still *stored_json*."""
        return {self._lock_key: None, self._record_key: stored_json}

    def _poll_seconds(self, run: ScheduleRecord | None) -> float:
        """
        Return how long to wait while another process has the lock.

        That process continues the schedule unless it stops or dies, so there is no hurry.
        Watching the lock would take new connections at every due time.
        """
        if run is None:
            return POLL_SECONDS_MIN
        now: float = self.runner.time_of_day()
        until_due = self._due_times.first_after(run.due) / 1000 - now
        if until_due <= 0:
            return POLL_SECONDS_MIN
        run_seconds = now - (run.began or run.due) / 1000
        return min(max(POLL_SECONDS_MIN, run_seconds / 4), POLL_SECONDS_MAX, until_due)

    async def _create_record(self, worker: _Worker, call: RecipeCall) -> None:
        """Start the schedule from this process's start, or from where a deleted record ended."""
        since_ms = worker.handled_until_ms or await self._start_time_ms(worker)
        since_ms = min(since_ms, await self._servers_time_ms())
        record = self._new_record(since_ms, name="", attempt=0, outcome="done")
        await call.execute("SET", self._record_key, record.serialized, "NX")

    def _new_record(self, due: int, **fields: Any) -> ScheduleRecord:
        next_due = self._due_times.first_after(due)
        return ScheduleRecord(due, timetable=self._due_times.timetable, next_due=next_due, **fields)

    async def _with_local_timetable(
        self, worker: _Worker, last_record: ScheduleRecord
    ) -> ScheduleRecord:
        """
        Return *last_record* with this process's timetable (cron or interval) and next due time.

        A changed timetable applies from this process's start, unless a run had been missed by then.

        For a minute after two timetables were both deployed, a restart may count as another change.
        """
        if last_record.timetable != self._due_times.timetable and last_record.next_due is not None:
            started_ms = await self._start_time_ms(worker)
            if started_ms < last_record.next_due:
                last_record = replace(last_record, timetable_since=started_ms)
        next_due = self._due_times.first_after(last_record.handled_until_ms)
        return replace(last_record, timetable=self._due_times.timetable, next_due=next_due)

    async def _due_run_or_wait(
        self, worker: _Worker, last_record: ScheduleRecord, stored_json: str, call: RecipeCall
    ) -> ScheduleRecord | None:
        """Return the next run if it is due. Otherwise store any changed timetable, and wait."""
        due_ms = self._due_times.first_after(last_record.handled_until_ms)
        now_ms = local_time_ms = self._local_time_ms()
        if now_ms >= due_ms:
            # The record never goes back, so one clock that is far ahead would stop the schedule.
            servers_time_ms = await self._servers_time_ms()
            now_ms = min(local_time_ms, servers_time_ms)
            if local_time_ms - now_ms > 1000 * SLEEP_SECONDS_MAX:
                problem = "follows the servers' clocks, which are behind this clock"
                self._log_error_once(worker, problem)
            if now_ms >= due_ms:
                latest = self._due_times.latest(now_ms)
                run = self._new_record(latest, name=self.name, attempt=1, outcome="running")
                # Setting ``ended`` now reserves its space, in case the storage quota fills up.
                return replace(run, began=servers_time_ms, ended=servers_time_ms)
        if last_record.handled_until_ms - now_ms > 1000 * SLEEP_SECONDS_MAX:
            moment = self._due_times.to_datetime(last_record.handled_until_ms)
            problem = f"was last due at {moment}, which is in the future"
            advice = f"set the clock, or delete the key {self._record_key!r}"
            self._log_error_once(worker, f"{problem}: {advice}")
        wake_at = self.runner.now() + min(SLEEP_SECONDS_MAX, (due_ms - now_ms) / 1000)
        await self._store_timetable(last_record, stored_json, now_ms, call)
        await call.wait(worker.stop_requested, wake_at - self.runner.now())
        return None

    async def _store_timetable(
        self, local_record: ScheduleRecord, stored_json: str, now_ms: int, call: RecipeCall
    ) -> None:
        """Replace *stored_json* with *local_record*, and warn if that drops a past due time."""
        stored = parse_schedule_record(self._record_key, stored_json)
        if local_record == stored:
            return
        command = ("SET", self._record_key, local_record.serialized)
        conditions = self._unchanged_conditions(stored_json)
        reply = await none_if_refused(call.transact(conditions, command))
        if reply is None or reply.result is None or stored.next_due is None:
            return
        dropped_due_ms = min(stored.next_due, self._due_times.first_after(stored.handled_until_ms))
        if dropped_due_ms <= now_ms:
            moment = self._due_times.to_datetime(dropped_due_ms)
            log.warning(
                "the times of the job %r have changed: it is not run for %s", self.key, moment
            )

    async def _next_attempt(self, interrupted_run: ScheduleRecord) -> ScheduleRecord:
        """Return the record that retries *interrupted_run*, or that gives it up."""
        if interrupted_run.attempt >= self._attempts_max:
            return replace(interrupted_run, outcome="died")
        now_ms = await self._servers_time_ms()
        attempt = interrupted_run.attempt + 1
        return replace(interrupted_run, name=self.name, attempt=attempt, began=now_ms, ended=now_ms)

    def _local_time_ms(self) -> int:
        return int(1000 * self.runner.time_of_day())

    async def _servers_time_ms(self) -> int:
        return int(1000 * await self.runner.servers_time())

    async def _start_time_ms(self, worker: _Worker) -> int:
        """Return when ``start`` was called, by the servers' clocks."""
        now = await self._servers_time_ms()
        return now - int(1000 * (self.runner.now() - worker.started_at))

    # -- one run -----------------------------------------------------------------------------------

    async def _run_and_record(
        self, worker: _Worker, lease: HeldLease, last_record: ScheduleRecord, run: ScheduleRecord
    ) -> None:
        """Call the job, and record its end. A coroutine is cancelled if the lock is lost."""
        if run.outcome != "running" or not self.leases.is_held(lease):
            return
        assert run.began is not None, "this process has written the record"
        result = run
        due = self._due_times.to_datetime(run.due)
        began_at = self.runner.now()
        with self._warn_on_overrun(due=run.due, began=run.began):
            try:
                if await worker.call_job(due, lease.token, cancel_event=lease.ended_event):
                    result = replace(run, outcome="done")
            except worker.job_errors as error:
                log.exception("the job %r for %s raised an exception", self.key, due)
                if not is_caused_by_exit(error):  # That counts as the death of the process.
                    result = replace(run, outcome="raised", error=summarize_error(error))
                    if last_record.outcome != "raised":
                        with log_callback_errors():
                            self.report_first_failure(due, error)
        if result is run:
            return
        duration_ms = int(1000 * (self.runner.now() - began_at))
        result = replace(result, ended=run.began + duration_ms)
        is_recorded = await none_if_refused(
            self._replace_record(worker, lease, run.serialized, result)
        )
        if is_recorded is None:  # The store is too full for a longer record.
            without_error = replace(result, error=None)
            is_recorded = await self._replace_record(worker, lease, run.serialized, without_error)
        if not is_recorded:
            log.warning("the job %r for %s has ended, but may be repeated", self.key, due)

    def report_first_failure(self, due: datetime, error: BaseException) -> None:
        """Report a job that raises, unless its previous run did too. Only subclasses do so."""

    def _warn_on_overrun(self, *, due: int, began: int) -> AbstractContextManager[None]:
        """Log a warning if the block is still running long after the next run is due."""
        next_due = self._due_times.first_after(due)
        seconds = max(0, next_due - began) / 1000 + OVERRUN_SECONDS

        async def warn(call: RecipeCall) -> None:
            await call.sleep(seconds)
            log.warning(
                "the job %r for %s is still running, and holds up the run that was due at %s. "
                "If it hangs, restart this process, and give the job's network calls a timeout",
                self.key,
                self._due_times.to_datetime(due),
                self._due_times.to_datetime(next_due),
            )

        timer: AbstractContextManager[None] = self.runner.meanwhile(warn)
        return timer

    async def _replace_record(
        self, worker: _Worker, lease: HeldLease, expected_json: str, record: ScheduleRecord
    ) -> bool:
        """Replace *expected_json* with *record*, retrying in outages; return whether it worked."""
        key = self._record_key
        starts_run = record.outcome == "running"
        watched = {key: expected_json}
        # Even without the lock, a run may end as long as nobody has begun another attempt.
        if starts_run:
            watched[lease.key] = lease.value
        while self._worker is worker:
            with self._new_call() as call:
                try:
                    reply = await call.transact(watched, ("SET", key, record.serialized))
                    if reply.result:
                        return True
                    # An earlier request may have been applied.
                    _, stored_json = await call.execute("GET", key)
                    return bool(stored_json == record.serialized)
                except MultipaxosError as error:
                    must_record_end = not (starts_run or worker.stop_requested.is_set())
                    if not (must_record_end or self.leases.is_held(lease)):
                        raise
                    await call.back_off_or_raise(error)
        return False

    def _parse(self, stored_json: str | None) -> ScheduleRecord | None:
        if stored_json is None:
            return None
        return parse_schedule_record(self._record_key, stored_json)

    def _log_retry_or_skips(self, last_record: ScheduleRecord, run: ScheduleRecord) -> None:
        job = f"the job {self.key!r} for {self._due_times.to_datetime(run.due)}"
        if last_record.outcome == "running":
            action = "given up" if run.outcome == "died" else "repeated"
            log.warning(
                "%s is %s: attempt %d by %s did not end",
                job,
                action,
                last_record.attempt,
                last_record.name,
            )
        elif skipped := self._due_times.count_between(last_record.handled_until_ms, run.due):
            suffix = " or more" if skipped == SKIPPED_COUNT_MAX else ""
            log.warning("%s runs late; due times skipped: %d%s", job, skipped, suffix)


class AsyncSchedule(BaseSchedule):
    """:class:`Schedule` for asyncio."""

    is_async = True

    def start(self, job: Callable[[datetime, int], object]) -> None:
        """
        Start like :meth:`Schedule.start`, in the running event loop.

        A coroutine function runs as a task, which is cancelled before its lock can run out. A plain
        function runs in a thread, so it may block, and this process begins no other run until it
        has returned. Prefer that to ``asyncio.to_thread``, whose thread outlives a cancellation.
        """
        self._start(job)

    async def stop(self) -> None:
        """Begin no more runs in this process, and wait for a job that is running here."""
        await self._stop_worker()

    async def last_run(self) -> Run | None:
        """
        Return the last run that any process has begun; None before the first run.

        It has the time when it was *due*, the *name* of its process, the number of the *attempt*,
        and an *outcome*: "running", "done", "raised" or "died".
        """
        with self._new_call() as call:
            reply = await call.execute("MGET", self._record_key, self._lock_key)
            stored_json, lock_value = reply.result
        run = self._parse(stored_json)
        if run is None or run.attempt == 0:
            return None
        outcome = run.current_outcome(is_locked=lock_value is not None)
        return Run(self._due_times.to_datetime(run.due), run.name, run.attempt, outcome)


class Schedule(BaseSchedule):
    """
    Runs a job once for each time that is due, in one of the processes that call :meth:`start`.

    If due times have passed while no process could run the job, it runs once, for the latest. If a
    process dies during a run, another process repeats the run. A run that raises is not repeated.
    """

    stop = blocking(AsyncSchedule.stop)
    last_run = blocking(AsyncSchedule.last_run)

    def start(self, job: Callable[[datetime, int], object]) -> None:
        """
        Return at once, and let a thread call ``job(due, token)`` for the runs that it wins.

        *due* is an aware datetime, and *token* a fencing token. The thread outlasts any outage, but
        not a fork. Raises RuntimeError if the schedule has a job already.
        """
        self._start(job)
