"""
A job that runs in one of many processes, once for each time that is due.

There is no leader, so a dead process delays nothing unless it was running the job. Each process
sleeps until the next due time, and then tries to take the lock ``<key>#running``.

The *record* in ``<key>#last`` names the last run that was begun. A process begins a run by changing
the record that it has read, in a transaction that checks its lock. The new record has a later due
time, or the next attempt at a run that has not ended. So no attempt begins twice.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, tzinfo
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from math import inf
from threading import main_thread
from typing import Any, Literal, NamedTuple, TypeAlias, Unpack

import msgspec
from msgspec.structs import replace
from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.client.shell import blocking
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.calls import Call, log
from multipaxos.recipes.crowds import Signal
from multipaxos.recipes.due_times import COUNTED, DueTimes
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Waiter
from multipaxos.recipes.recipe import KeyedRecipe, Options, Source
from multipaxos.system.forking import notice_fork, tell_after_fork

NAP_SECONDS = 60.0
"""The longest sleep, because the clock may be stepped, or the record changed."""
PAUSE_SECONDS = 0.5
"""The pause after an error."""

_Job: TypeAlias = Callable[[datetime, int], Any]


class Run(NamedTuple):
    """The *attempt* at the run that was *due*, by the process *name*, and its *outcome*."""

    due: datetime
    name: str
    attempt: int
    outcome: Literal["running", "done", "raised", "died"]


class _Record(msgspec.Struct, frozen=True):
    """A run as it is stored. Attempt 0 stands for the schedule's first start."""

    due: int
    """Milliseconds since the Unix epoch."""
    name: str = ""
    attempt: int = 0
    outcome: Literal["running", "done", "raised", "died"] = "done"
    """The end of a run makes the record shorter, so that a full store takes it."""

    @property
    def text(self) -> str:
        return msgspec.json.encode(self).decode()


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
    last_due: int | None = None
    """The due time in the last record that was read."""
    said: str = ""
    """The last error in the log."""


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
        """
        super().__init__(session, key=key, **options)
        if type(attempts) is not int or attempts < 1:
            raise ValueError(f"attempts must be a whole number from 1 up, not {attempts!r}")
        self._times, self._attempts = DueTimes(cron, every_seconds, zone), attempts
        self._record_key, self._lock_key = f"{self.key}#last", f"{self.key}#running"
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Leave the job to the parent."""
        self._shift: _Shift | None = None

    def _start(self, job: _Job) -> None:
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
            while self._shift is shift and not shift.stopped.is_set():
                try:
                    await self._take_turn(shift)
                except ClosedError:
                    return
                except (MultipaxosError, ValueError) as error:
                    self._complain(shift, f"fails, and goes on: {error}")
                    await self.runner.wait_for(shift.stopped, PAUSE_SECONDS)
        finally:
            if self._shift is shift:
                self._shift = None
            shift.ended.set()

    # -- waiting for a run -------------------------------------------------------------------------

    async def _take_turn(self, shift: _Shift) -> None:
        """Begin the next run if it is due. Otherwise wait until something may have changed."""
        with self._call() as call:
            shift.call = call
            text, record = await self._await_free_lock(shift, call)
            if shift.stopped.is_set():
                return
            if record is None:
                await self._create_record(shift, call)
                return
            if record.outcome != "running":
                run = await self._await_due(shift, record, call)
            elif record.attempt < self._attempts:
                run = replace(record, name=self.name, attempt=record.attempt + 1)
            else:
                run = replace(record, outcome="died")
            if run is None:
                return
            hold = self.leases.new_hold(self._lock_key, is_kept=True, on_lost=self.on_lost)
            hold.ended = self.runner.signal()
            if not await self.leases.take(
                hold, {hold.key: None, self._record_key: text}, call=call
            ):
                return
        try:
            if await self._write(shift, hold, text, run):
                shift.last_due, shift.said = run.due, ""
                self._log_step(record, run)
                await self._run(shift, hold, run)
        finally:
            with self._call() as call:
                await self.leases.release(hold, call=call)

    async def _await_free_lock(self, shift: _Shift, call: Call) -> tuple[str, _Record | None]:
        """Return the record and its text, once no run is under way."""
        waiter = Waiter(call, patience_seconds=NAP_SECONDS)
        while True:
            link, (text, held) = await call.execute("MGET", self._record_key, self._lock_key)
            if record := self._parse(text):
                shift.last_due = record.due
            if held is None or shift.stopped.is_set():
                return text, record
            seen = {self._record_key: text, self._lock_key: held}
            await waiter.wait(Blocked(link, seen), call.deadline)

    async def _create_record(self, shift: _Shift, call: Call) -> None:
        """Count from this process's start, or from the record that was deleted."""
        now = await self.runner.servers_time()
        started = int(1000 * (now - (self.runner.now() - shift.began_at)))
        record = _Record(min(shift.last_due or started, int(1000 * now)))
        await call.execute("SET", self._record_key, record.text, "NX")

    async def _await_due(self, shift: _Shift, last: _Record, call: Call) -> _Record | None:
        """Return the run after the *last* if it is due. Otherwise take a nap."""
        due, now = self._times.first_after(last.due), int(1000 * self.runner.time_of_day())
        if now >= due:
            # The record never goes back, so one clock that is far ahead would stop the schedule.
            own, now = now, min(now, int(1000 * await self.runner.servers_time()))
            if own - now > 1000 * NAP_SECONDS:
                self._complain(shift, "follows the servers' clocks, which are behind this clock")
        if now >= due:
            return _Record(self._times.latest(now), self.name, 1, "running")
        if last.due - now > 1000 * NAP_SECONDS:
            ahead = f"was last due at {self._times.moment(last.due)}, which is in the future"
            self._complain(shift, f"{ahead}: set the clock, or delete the key {self._record_key!r}")
        await call.wait(shift.stopped, min(NAP_SECONDS, (due - now) / 1000))
        return None

    # -- one run -----------------------------------------------------------------------------------

    async def _run(self, shift: _Shift, hold: Hold, run: _Record) -> None:
        """Call the job, and record its end. A coroutine is cancelled if the lock is lost."""
        ended, due = run, self._times.moment(run.due)

        async def work() -> None:
            nonlocal ended
            shift.callers.add(self.runner.caller())
            try:
                await self._call_job(partial(shift.job, due, hold.token))
                ended = replace(run, outcome="done")
            except (Exception, SystemExit) as error:  # noqa: BLE001 - a job may raise anything
                log.exception("the job %r for %s raised an exception", self.key, due)
                # While atexit waits in stop(), Python refuses new threads. That is a way to die.
                is_exiting = shift.stopped.is_set() and not main_thread().is_alive()
                if not (is_exiting and isinstance(error, RuntimeError)):
                    ended = replace(run, outcome="raised")

        if run.outcome == "running" and self.leases.is_held(hold):
            await (self.runner.work_until(hold.ended, work()) if self.is_async else work())
            shift.callers = {self.runner.caller()}
        if ended is not run and not await self._write(shift, hold, run.text, ended):
            log.warning("the job %r for %s has ended, but may be repeated", self.key, due)

    async def _call_job(self, job: Callable[[], Any]) -> None:
        if isawaitable(job()):
            raise TypeError("Schedule cannot await this job: use AsyncSchedule")

    async def _write(self, shift: _Shift, hold: Hold, before: str, record: _Record) -> bool:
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
                    if not (is_wanted or self.leases.is_held(hold)):
                        raise
                    await call.outlast(error)
        return False

    def _parse(self, text: str | None) -> _Record | None:
        with suppress(msgspec.DecodeError):
            return None if text is None else msgspec.json.decode(text, type=_Record)
        raise ValueError(f"{self._record_key!r} holds something other than a schedule's record")

    def _log_step(self, last: _Record, run: _Record) -> None:
        job = f"the job {self.key!r} for {self._times.moment(run.due)}"
        if last.outcome == "running":
            what = "given up" if run.outcome == "died" else "repeated"
            log.warning(
                "%s is %s: attempt %d by %s did not end", job, what, last.attempt, last.name
            )
        elif skipped := self._times.count_between(last.due, run.due):
            more = " or more" * (skipped == COUNTED)
            log.warning("%s runs late; due times skipped: %d%s", job, skipped, more)

    def _complain(self, shift: _Shift, text: str) -> None:
        if text != shift.said and not shift.stopped.is_set():
            shift.said = text
            log.error("the schedule %r %s", self.key, text)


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
        if run.outcome == "running" and held is None:
            run = replace(run, outcome="died")
        return Run(self._times.moment(run.due), run.name, run.attempt, run.outcome)

    @override
    async def _call_job(self, job: Callable[[], Any]) -> None:
        from asyncio import CancelledError  # noqa: PLC0415 - blocking programs do without

        if not isawaitable(work := job()):
            raise TypeError("AsyncSchedule cannot await this job: define it with async def")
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
