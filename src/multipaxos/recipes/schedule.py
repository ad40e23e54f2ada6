"""
A job that runs in one of many processes, once for each time that is due.

There is no leader, so a dead process delays nothing unless it was running the job. Each process
sleeps until the next due time, and then tries to take the lock ``<key>#running``.

The *record* in ``<key>#last`` names the last run that was begun. A process begins a run by changing
the record that it has read, in a transaction that checks its lock. The new record has a later due
time, or the next attempt at a run that has not ended. So no attempt begins twice.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime, tzinfo
from functools import partial
from inspect import isawaitable, iscoroutinefunction, signature
from math import inf
from typing import Any, NamedTuple, TypeAlias, Unpack

from msgspec.structs import replace
from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.client.shell import blocking
from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.lock_records import SCHEDULE_RECORD
from multipaxos.recipes.calls import Call, log, offer
from multipaxos.recipes.crowds import Gate, Signal
from multipaxos.recipes.due_times import COUNTED, DueTimes
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.recipe import KeyedRecipe, Options, Recipe, Source
from multipaxos.recipes.schedule_record import (
    LOCK_SUFFIX,
    Outcome,
    ScheduleRecord,
    parse_schedule_record,
    summarize_error,
)
from multipaxos.system.exiting import is_exiting
from multipaxos.system.forking import notice_fork, tell_after_fork

NAP_SECONDS = 60.0
"""The longest sleep, because the clock may be stepped, or the record changed."""
PAUSE_SECONDS = 0.5
"""The pause after an error."""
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

_Job: TypeAlias = Callable[[datetime, int], Any]


class Run(NamedTuple):
    """The *attempt* at the run that was *due*, by the process *name*, and its *outcome*."""

    due: datetime
    name: str
    attempt: int
    outcome: Outcome


@dataclass(eq=False)
class _Shift:
    """The work between ``start`` and ``stop``."""

    job: _Job
    began_at: float
    stopped: Signal
    ended: Signal
    callers: set[object] = field(default_factory=set)
    """The threads or tasks for which ``stop`` waits."""
    call: Call | None = None
    """The call that ``stop`` may cancel."""
    covered_until: int = 0
    """The time up to which no run is owed, in case the record is deleted; 0 if it is unknown."""
    said: str = ""
    """The last error in the log."""

    @property
    def is_over(self) -> bool:
        """Whether no further run may begin."""
        return self.stopped.is_set() or is_exiting()


class BaseSchedule(KeyedRecipe):
    """Runs a job at the times that are due, in one of the processes that have started it."""

    shares_leases = True

    def __init__(
        self,
        session: Source,
        *,
        key: str,
        cron: str | None = None,
        every_seconds: float | None = None,
        zone: tzinfo | str | None = None,
        attempts: int = 3,
        **options: Unpack[Options],
    ) -> None:
        """
        Describe the schedule, and send nothing yet.

        The times match the expression *cron* in *zone*, by default UTC, or are the multiples of
        *every_seconds* since 1970. A run whose process dies is begun *attempts* times in all.

        Without a session, the default lease is the shortest time between two runs, but at least 10
        and at most 60 seconds.
        """
        self._times = DueTimes(cron, every_seconds, zone)
        if options.get("lease_seconds") is None and not isinstance(session, Recipe):
            options["lease_seconds"] = max(LEASE_SECONDS_MIN, self._times.shortest_gap_seconds())
        super().__init__(session, key=key, **options)
        if type(attempts) is not int or attempts < 1:
            raise ValueError(f"attempts must be a whole number from 1 up, not {attempts!r}")
        self._attempts = attempts
        self._record_key = self.key + SCHEDULE_RECORD
        self._lock_key = self.key + LOCK_SUFFIX
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Leave the job to the parent."""
        self._shift: _Shift | None = None

    def _start(self, job: _Job) -> None:
        _check_signature(job)
        notice_fork()
        if self._shift is not None:
            raise RuntimeError(f"the schedule {self.key!r} has a job already: stop it first")
        runner = self.runner
        shift = self._shift = _Shift(job, runner.now(), runner.signal(), runner.signal())
        try:
            runner.job(lambda _: self._work(shift)).start()
        except RuntimeError:  # No event loop runs.
            self._shift = None
            raise

    async def _work(self, shift: _Shift) -> None:
        shift.callers.add(self.runner.caller())
        try:
            while self._shift is shift and not shift.is_over:
                try:
                    await self._take_turn(shift)
                except ClosedError:
                    return
                except (MultipaxosError, ValueError) as error:
                    self._complain(shift, f"fails, and goes on: {error}")
                    await self.runner.wait_for(shift.stopped, PAUSE_SECONDS)
            if is_exiting() and not shift.stopped.is_set():
                log.warning("the schedule %r ends here, because this process is exiting", self.key)
        finally:
            if self._shift is shift:
                self._shift = None
            shift.ended.set()

    # -- waiting for a run -------------------------------------------------------------------------

    async def _take_turn(self, shift: _Shift) -> None:
        """Begin the next run if it is due. Otherwise wait until something may have changed."""
        gate = self.runner.shared(BaseSchedule, lambda: Gate(CONTENDERS_MAX, self.runner.signal))
        with Call(self.runner, gate) as call:
            shift.call = call
            _, (text, lock) = await call.execute("MGET", self._record_key, self._lock_key)
            last = self._parse(text)
            if last is not None:
                shift.covered_until = last.covered_until
            if shift.stopped.is_set():
                return
            if lock is not None:
                # The holder may be about to record a run, which a flush could hide from us.
                shift.covered_until = max(shift.covered_until, self._local_time_ms())
                await call.wait(shift.stopped, self._poll_seconds(last))
                return
            if last is None:
                await self._create_record(shift, call)
                return
            run: ScheduleRecord | None
            if last.outcome == "running":
                run = await self._next_attempt(last)
            else:
                last = await self._with_own_timetable(shift, last)
                run = await self._await_due(shift, last, text, call)
            if run is None or is_exiting():
                return
            hold = self.leases.new_hold(self._lock_key, is_kept=True, on_lost=self.on_lost)
            hold.ended = self.runner.signal()
            if not await self.leases.take(hold, self._unchanged(text), call=call):
                return
        try:
            if not shift.is_over and await self._write(shift, hold, text, run):
                shift.covered_until = run.due
                shift.said = ""
                self._log_step(last, run)
                await self._run(shift, hold, run)
        finally:
            with self._call() as call:
                await self.leases.release(hold, call=call)

    def _unchanged(self, text: str | None) -> dict[str, str | None]:
        """Return the conditions that the lock is free, and that the record still has *text*."""
        return {self._lock_key: None, self._record_key: text}

    def _poll_seconds(self, run: ScheduleRecord | None) -> float:
        """
        Return how long to wait while another process has the lock.

        That process goes on with the schedule unless it stops or dies, so there is no hurry.
        Watching the lock would take new connections at every due time.
        """
        if run is None:
            return POLL_SECONDS_MIN
        now: float = self.runner.time_of_day()
        until_due = self._times.first_after(run.due) / 1000 - now
        if until_due <= 0:
            return POLL_SECONDS_MIN
        run_seconds = now - (run.began or run.due) / 1000
        return min(max(POLL_SECONDS_MIN, run_seconds / 4), POLL_SECONDS_MAX, until_due)

    async def _create_record(self, shift: _Shift, call: Call) -> None:
        """Count from this process's start, or from the record that was deleted."""
        since = shift.covered_until or await self._start_time_ms(shift)
        since = min(since, await self._servers_time_ms())
        record = self._new_record(since, name="", attempt=0, outcome="done")
        await call.execute("SET", self._record_key, record.text, "NX")

    def _new_record(self, due: int, **fields: Any) -> ScheduleRecord:
        next_due = self._times.first_after(due)
        return ScheduleRecord(due, timetable=self._times.timetable, next_due=next_due, **fields)

    async def _with_own_timetable(self, shift: _Shift, last: ScheduleRecord) -> ScheduleRecord:
        """
        Return *last* with the timetable and the next due time of this process.

        A changed timetable applies from this process's start, unless a run had been missed by then.
        """
        if last.timetable != self._times.timetable and last.next_due is not None:
            started = await self._start_time_ms(shift)
            if started < last.next_due:
                last = replace(last, timetable_since=started)
        next_due = self._times.first_after(last.covered_until)
        return replace(last, timetable=self._times.timetable, next_due=next_due)

    async def _await_due(
        self, shift: _Shift, last: ScheduleRecord, text: str, call: Call
    ) -> ScheduleRecord | None:
        """Return the run after *last* if it is due. Otherwise update the stored *text* and wait."""
        due = self._times.first_after(last.covered_until)
        now = own_time = self._local_time_ms()
        if now >= due:
            # The record never goes back, so one clock that is far ahead would stop the schedule.
            servers_time = await self._servers_time_ms()
            now = min(own_time, servers_time)
            if own_time - now > 1000 * NAP_SECONDS:
                self._complain(shift, "follows the servers' clocks, which are behind this clock")
            if now >= due:
                latest = self._times.latest(now)
                run = self._new_record(latest, name=self.name, attempt=1, outcome="running")
                return replace(run, began=servers_time, ended=servers_time)
        if last.covered_until - now > 1000 * NAP_SECONDS:
            moment = self._times.moment(last.covered_until)
            ahead = f"was last due at {moment}, which is in the future"
            self._complain(shift, f"{ahead}: set the clock, or delete the key {self._record_key!r}")
        wake_at = self.runner.now() + min(NAP_SECONDS, (due - now) / 1000)
        await self._store_timetable(last, text, now, call)
        await call.wait(shift.stopped, wake_at - self.runner.now())
        return None

    async def _store_timetable(self, own: ScheduleRecord, text: str, now: int, call: Call) -> None:
        """Replace the stored *text* with our *own* record, and log a due time that this drops."""
        stored = parse_schedule_record(self._record_key, text)
        if own == stored:
            return
        command = ("SET", self._record_key, own.text)
        reply = await offer(call.transact(self._unchanged(text), command))
        if reply is None or reply.result is None or stored.next_due is None:
            return
        dropped = min(stored.next_due, self._times.first_after(stored.covered_until))
        if dropped <= now:
            moment = self._times.moment(dropped)
            log.warning(
                "the times of the job %r have changed: it is not run for %s", self.key, moment
            )

    async def _next_attempt(self, dead: ScheduleRecord) -> ScheduleRecord:
        """Return the record that repeats the run of a *dead* process, or that gives the run up."""
        if dead.attempt >= self._attempts:
            return replace(dead, outcome="died")
        now = await self._servers_time_ms()
        return replace(dead, name=self.name, attempt=dead.attempt + 1, began=now, ended=now)

    def _local_time_ms(self) -> int:
        return int(1000 * self.runner.time_of_day())

    async def _servers_time_ms(self) -> int:
        return int(1000 * await self.runner.servers_time())

    async def _start_time_ms(self, shift: _Shift) -> int:
        """Return when ``start`` was called, by the servers' clocks."""
        now = await self._servers_time_ms()
        return now - int(1000 * (self.runner.now() - shift.began_at))

    # -- one run -----------------------------------------------------------------------------------

    async def _run(self, shift: _Shift, hold: Hold, run: ScheduleRecord) -> None:
        """Call the job, and record its end. A coroutine is cancelled if the lock is lost."""
        if run.outcome != "running" or not self.leases.is_held(hold):
            return
        assert run.began is not None, "this process has written the record"
        result = run
        # Only a task can be cancelled. In a thread, even a CancelledError is the job's own.
        job_errors = (Exception, SystemExit) if self.is_async else (BaseException,)
        due = self._times.moment(run.due)

        async def work() -> None:
            nonlocal result
            shift.callers.add(self.runner.caller())
            try:
                await self._call_job(partial(shift.job, due, hold.token))
                result = replace(run, outcome="done")
            except job_errors as error:
                log.exception("the job %r for %s raised an exception", self.key, due)
                # Python refuses new threads while it exits. That is a way to die.
                if not (is_exiting() and isinstance(error, RuntimeError)):
                    result = replace(run, outcome="raised", error=summarize_error(error))

        began_at = self.runner.now()
        with self._warning_of_overrun(due=run.due, began=run.began):
            await (self.runner.work_until(hold.ended, work()) if self.is_async else work())
        shift.callers = {self.runner.caller()}
        if result is run:
            return
        result = replace(result, ended=run.began + int(1000 * (self.runner.now() - began_at)))
        is_recorded = await offer(self._write(shift, hold, run.text, result))
        if is_recorded is None:  # The store is too full for a longer record.
            is_recorded = await self._write(shift, hold, run.text, replace(result, error=None))
        if not is_recorded:
            log.warning("the job %r for %s has ended, but may be repeated", self.key, due)

    @contextmanager
    def _warning_of_overrun(self, *, due: int, began: int) -> Iterator[None]:
        """Log a warning if the block goes on for long after the next run is due."""
        next_due = self._times.first_after(due)
        seconds = max(0, next_due - began) / 1000 + OVERRUN_SECONDS

        async def warn(call: Call) -> None:
            await call.sleep(seconds)
            log.warning(
                "the job %r for %s is still running, and holds up the run that was due at %s",
                self.key,
                self._times.moment(due),
                self._times.moment(next_due),
            )

        timer = self.runner.job(warn)
        with suppress(RuntimeError):  # No thread can start. The job matters more than the warning.
            timer.start()
        try:
            yield
        finally:
            timer.stop()

    async def _call_job(self, job: Callable[[], Any]) -> None:
        if isawaitable(job()):
            raise TypeError("Schedule cannot await this job: use AsyncSchedule")

    async def _write(self, shift: _Shift, hold: Hold, before: str, record: ScheduleRecord) -> bool:
        """Replace the text *before* with *record*, through any outage; return whether it worked."""
        key, begins = self._record_key, record.outcome == "running"
        # Even without the lock, a run may end as long as nobody has begun another attempt.
        watched = {key: before, hold.key: hold.text} if begins else {key: before}
        while self._shift is shift:
            with self._call() as call:
                try:
                    if (await call.transact(watched, ("SET", key, record.text))).result:
                        return True
                    # An earlier request may have been applied.
                    return bool((await call.execute("GET", key)).result == record.text)
                except MultipaxosError as error:
                    is_wanted = not (begins or shift.stopped.is_set())
                    if not (is_wanted or self.leases.is_held(hold)) or (begins and is_exiting()):
                        raise
                    await call.outlast(error)
        return False

    def _parse(self, text: str | None) -> ScheduleRecord | None:
        return None if text is None else parse_schedule_record(self._record_key, text)

    def _log_step(self, last: ScheduleRecord, run: ScheduleRecord) -> None:
        job = f"the job {self.key!r} for {self._times.moment(run.due)}"
        if last.outcome == "running":
            what = "given up" if run.outcome == "died" else "repeated"
            log.warning(
                "%s is %s: attempt %d by %s did not end", job, what, last.attempt, last.name
            )
        elif skipped := self._times.count_between(last.covered_until, run.due):
            more = " or more" * (skipped == COUNTED)
            log.warning("%s runs late; due times skipped: %d%s", job, skipped, more)

    def _complain(self, shift: _Shift, text: str) -> None:
        if text != shift.said and not shift.stopped.is_set():
            shift.said = text
            log.error("the schedule %r %s", self.key, text)


def _check_signature(job: _Job) -> None:
    """Raise TypeError now, and not at the first run, if *job* cannot take its arguments."""
    try:
        # A decorator may pass other arguments to the function that it wraps.
        parameters = signature(job, follow_wrapped=False)
    except Exception:  # noqa: BLE001 - it may be built in, or have an annotation that is undefined
        return
    try:
        parameters.bind("due", "token")
    except TypeError as error:
        raise TypeError(f"the job {job!r} must take the arguments (due, token): {error}") from None


class AsyncSchedule(BaseSchedule):
    """:class:`Schedule` for asyncio. A job is cancelled before its lock can run out."""

    is_async = True

    def start(self, job: Callable[[datetime, int], Awaitable[object]]) -> None:
        """Do as :meth:`Schedule.start`, in the running event loop, and await each call of *job*."""
        if not callable(job):
            raise TypeError(f"the job must be a coroutine function, not {job!r}")
        self._start(job)

    async def stop(self) -> None:
        """Begin no more runs in this process, and wait for a job that is running here."""
        notice_fork()
        if (shift := self._shift) is not None:
            shift.stopped.set()
            if shift.call is not None:
                shift.call.cancel()
            if self.runner.caller() not in shift.callers:
                await self.runner.wait_for(shift.ended, inf)

    async def last_run(self) -> Run | None:
        """
        Return the last run that any process has begun; None before the first run.

        It has the time when it was *due*, the *name* of its process, the number of the *attempt*,
        and an *outcome*: "running", "done", "raised" or "died".
        """
        with self._call() as call:
            _, (text, held) = await call.execute("MGET", self._record_key, self._lock_key)
        if (run := self._parse(text)) is None or run.attempt == 0:
            return None
        outcome = run.current_outcome(is_locked=held is not None)
        return Run(self._times.moment(run.due), run.name, run.attempt, outcome)

    @override
    async def _call_job(self, job: Callable[[], Any]) -> None:
        from asyncio import CancelledError  # noqa: PLC0415 - blocking programs do without

        if not isawaitable(work := job()):
            raise TypeError(
                "AsyncSchedule cannot await this job. A plain function blocks the event loop, so "
                "pass functools.partial(asyncio.to_thread, job) instead"
            )
        try:
            await work
        except CancelledError as error:
            if self.runner.caller().cancelling():
                raise
            raise RuntimeError("the job has awaited something that was cancelled") from error


class Schedule(BaseSchedule):
    """
    Runs a job once for each time that is due, in one of the processes that call :meth:`start`.

    If due times have passed while no process could run the job, it runs once, for the latest. If a
    process dies during a run, another process repeats the run. A job that raises has ended.
    """

    stop = blocking(AsyncSchedule.stop)
    last_run = blocking(AsyncSchedule.last_run)

    def start(self, job: Callable[[datetime, int], object]) -> None:
        """
        Return at once, and let a thread call ``job(due, token)`` for the runs that it wins.

        *due* is an aware datetime, and *token* a fencing token. The thread outlasts any outage, but
        not a fork. Raises RuntimeError if the schedule has a job already.
        """
        if iscoroutinefunction(job) or not callable(job):
            raise TypeError(f"Schedule cannot run {job!r}: pass a function that is not async")
        self._start(job)
