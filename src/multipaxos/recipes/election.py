"""
Leader election, with a term that serves as a fencing token.

>>> election = Election(store, key="scheduler", name="ann")
>>> with election as term:
...     election.leader(), election.term == term
('ann', True)

With ``election.start(job)``, a thread does that, and calls the job in each term.

The leader holds ``<key>/leader``, and each candidate ``<key>/candidates/<name>``.
"""
# ruff: noqa: SLF001 - the public classes take the private coroutines of their base

import threading
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from inspect import isawaitable, iscoroutinefunction
from typing import Any, TypeAlias

from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.client.shell import blocking, finish
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.calls import Call, log, offer
from multipaxos.recipes.crowds import Signal
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Line
from multipaxos.recipes.lock_record import holder_in
from multipaxos.recipes.ownership import Fenced, with_asker
from multipaxos.system.forking import notice_fork

PAUSE_SECONDS = 1.0
"""The pause between the end of a job and the next campaign. It gives others their turn."""

_Job: TypeAlias = Callable[[int, Any], Awaitable[object]]
"""Runs the user's job in a term, and tells it to stop when a signal is set."""


@dataclass(eq=False)
class _Career:
    """All the campaigns and terms between ``start`` and ``stop``."""

    job: _Job
    stopped: Signal
    stopping: Signal | None = None
    """The signal that ends the job of the current or the coming term."""
    worker: Any = None
    """The thread or task."""


class BaseElection(Fenced):
    """Lets one of many candidates lead, until it resigns or dies."""

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._id = self.runner.new_id()
        self._waiting: set[Call] = set()
        """The calls that wait to lead."""
        self._career: _Career | None = None

    @property
    def term(self) -> int | None:
        """The term in which this candidate believes that it leads, or None."""
        hold = self._current()
        return hold.token if hold and self.leases.is_held(hold) else None

    @property
    def _candidate_key(self) -> str:
        own_id = self.leases.id if self.session else self._id
        return f"{self.key}/candidates/{self.leases.given_name or own_id}"

    async def _stand(self, call: Call) -> None:
        """Be listed as a candidate, for as long as this call waits."""
        hold = await offer(
            self._hold_key(self._candidate_key, is_kept=True, on_lost=None, call=call)
        )
        if hold is not None:
            super()._keep(hold)

    def _keep_candidacy(self, *, is_kept: bool) -> None:
        hold = self.leases.find(self._candidate_key)
        if hold is not None:
            hold.is_kept = is_kept

    async def _withdraw(self, *, is_exit: bool) -> None:
        with self._call() as call:
            try:
                await self._give_back(self._current(), call, is_exit=is_exit)
            finally:
                self._keep_candidacy(is_kept=False)
            await self._release_key(self._candidate_key, call)

    @override
    def _keep(self, hold: Hold) -> None:
        self._keep_candidacy(is_kept=True)
        super()._keep(hold)

    @override
    async def _renew_own(self, hold: Hold, call: Call) -> None:
        candidacy = self.leases.find(self._candidate_key)
        await self.leases.renew([hold] if candidacy is None else [hold, candidacy], call)

    @override
    async def _wait_in_line(self, call: Call) -> Hold | None:
        self._waiting.add(call)
        try:
            hold = await Line(self.leases, self.key, self._attempt, call).wait(self._stand)
        except MultipaxosError:
            if not call.is_cancelled:
                raise
            hold = None
        finally:
            self._waiting.discard(call)
            self._keep_candidacy(is_kept=any(hold.is_kept for hold in self._owners.copy()))
        if not call.is_cancelled:
            return hold
        candidacy = self.leases.find(self._candidate_key)
        await self.leases.release(*filter(None, (hold, candidacy)), call=call)
        return None

    def _end_waits(self) -> None:
        for call in self._waiting.copy():
            call.cancel()

    @override
    async def _attempt(self, call: Call, ticket: Hold | None) -> Hold | Blocked:
        leader_key, term_key = f"{self.key}/leader", f"{self.key}/term"
        link, (leader, term) = await call.execute("MGET", leader_key, term_key)
        if leader is not None:
            return Blocked(link, {leader_key: leader})
        hold = self.leases.new_hold(leader_key, is_kept=False, on_lost=self.on_lost)
        watched, above = {leader_key: None, term_key: term}, int(term or 0)
        # An older library counts terms in a key. If that exists, it gets a lower bound at first.
        counting = [("SET", term_key, str(max(link, above) + 1))] if term else []
        reply = await self.leases.take(
            hold, watched, *counting, above=above, ticket=ticket, call=call
        )
        hold.release += (("SET", term_key, str(max(hold.token, link + 1)), "XX"),)
        return hold if reply else Blocked()

    # -- a job on the leader -----------------------------------------------------------------------

    def _begin(self, job: _Job, start: Callable[[Coroutine[Any, Any, None]], object]) -> None:
        """Begin to campaign for *job*, in the thread or task that *start* returns."""
        notice_fork()
        with self._lock:
            if self._career is not None:
                raise RuntimeError(f"the election {self.key!r} has a job already: stop it first")
            career = self._career = _Career(job, self.runner.signal())
            career.worker = start(self._pursue(career))

    def _end(self) -> Any:
        """Tell the job and all campaigns to end; return the job's thread or task, if any."""
        notice_fork()
        with self._lock:
            career = self._career
        if career is not None:
            career.stopped.set()
            if career.stopping is not None:
                career.stopping.set()
        self._end_waits()
        return career and career.worker

    async def _pursue(self, career: _Career) -> None:
        """Campaign, run the job and resign, until the *career* is stopped or the store closed."""
        last_failure = ""
        try:
            while self._career is career and not career.stopped.is_set():
                try:
                    await self._serve_term(career)
                except ClosedError:
                    return
                except MultipaxosError as error:
                    if str(error) != last_failure:
                        log.warning("the campaign for %r fails, and goes on: %s", self.key, error)
                    last_failure = str(error)
                await self.runner.wait_for(career.stopped, PAUSE_SECONDS)
        finally:
            if self._career is career:
                self._career = None

    async def _serve_term(self, career: _Career) -> None:
        stopping = career.stopping = self.runner.signal()
        with self._call() as call:
            # From here on, stop() finds both the signal and the call.
            self._waiting.add(call)
            if career.stopped.is_set():
                call.cancel()
            hold = self._adopt(await self._wait_in_line(call), is_kept=True)
        if hold is None:
            return
        hold.ended = stopping
        try:
            # Under gevent, a wait that the parent has begun goes on in a forked child.
            if self._career is career and self.leases.is_held(hold) and not stopping.is_set():
                await career.job(hold.token, stopping)
        except (Exception, SystemExit):  # noqa: BLE001 - a job may raise anything
            log.exception("the leader's job in the election %r raised an exception", self.key)
        finally:
            stopping.set()
            await self._withdraw(is_exit=True)


class AsyncElection(BaseElection):
    """:class:`Election` for asyncio."""

    is_async = True
    __aenter__ = BaseElection._enter

    @with_asker
    async def campaign(
        self, *, timeout_seconds: float | None = None, _asker: object = None
    ) -> int | None:
        """
        Wait up to *timeout_seconds* to lead; return the term, or None.

        A caller that leads already starts a new lease, so it can call this in a loop. The wait also
        ends with None if another thread or task withdraws the candidate.
        """
        hold = None
        with self._poll(timeout_seconds) as call:
            hold = await self._acquire_or_renew(call, asker=_asker)
        return None if hold is None else hold.token

    async def resign(self) -> None:
        """Give up both leadership and candidacy. If nobody here leads, end the waits to lead."""
        if self._current() is None:
            self._end_waits()
        await self._withdraw(is_exit=False)

    def start(self, job: Callable[[int], Awaitable[object]]) -> None:
        """
        Do as :meth:`Election.start`, in the running event loop.

        In each term, ``job(term)`` runs as a task. The task is cancelled at :meth:`stop`, and
        otherwise before the lease can end.
        """
        import asyncio  # noqa: PLC0415 - blocking programs do without

        if not callable(job):
            raise TypeError(f"the job must be a coroutine function, not {job!r}")
        loop = asyncio.get_running_loop()

        async def run(term: int, stopping: Signal) -> None:
            # Only its result tells a plain function from a lambda that calls a coroutine function.
            if not isawaitable(work := job(term)):
                raise TypeError(f"AsyncElection cannot run {job!r}: define it with async def")
            try:
                await self.runner.work_until(stopping, work)
            except asyncio.CancelledError:
                if self.runner.caller().cancelling():
                    raise  # Otherwise only the job was cancelled, which is a way to return.

        self._begin(run, loop.create_task)

    async def stop(self) -> None:
        """Cancel the job, wait until it has ended, and resign; or withdraw a waiting candidate."""
        import asyncio  # noqa: PLC0415 - blocking programs do without

        if (task := self._end()) is not None:
            await asyncio.wait([task])

    async def leader(self) -> str | None:
        """Return the name of the leader; None if there is none."""
        with self._call() as call:
            _, text = await call.execute("GET", f"{self.key}/leader")
        name = holder_in(text)
        return text if name is None else name

    async def candidates(self) -> list[str]:
        """Return the names of all candidates, including the leader."""
        with self._call() as call:
            return await call.names_under(f"{self.key}/candidates/")

    async def __aexit__(self, *_: object) -> None:
        await self._withdraw(is_exit=True)


class Election(BaseElection):
    """
    Lets one of many candidates lead; ``with`` waits until this one does, and gives its term.

    Anything that a leader writes to should refuse a term lower than one it has seen, because a
    paused leader does not know that its lease has ended.
    """

    campaign = blocking(AsyncElection.campaign)
    resign = blocking(AsyncElection.resign)
    leader = blocking(AsyncElection.leader)
    candidates = blocking(AsyncElection.candidates)
    __enter__ = blocking(BaseElection._enter)
    __exit__ = blocking(AsyncElection.__aexit__)

    def start(self, job: Callable[[int, threading.Event], object]) -> None:
        """
        Return at once, campaign in a thread, and call ``job(term, stopping)`` in each term won.

        The event *stopping* is set at :meth:`stop`, and otherwise before the lease can end. The job
        should then return. If it returns or raises, this process resigns, logs any exception, and
        campaigns again after a second. The campaign outlasts any outage, but not a fork.

        Raises RuntimeError if the election has a job already.
        """
        if iscoroutinefunction(job) or not callable(job):
            raise TypeError(f"Election cannot run {job!r}: pass a function that is not async")

        async def run(term: int, stopping: threading.Event) -> None:
            job(term, stopping)

        def in_thread(work: Awaitable[None]) -> threading.Thread:
            thread = threading.Thread(target=finish, args=(work,), name="leader", daemon=True)
            thread.start()
            return thread

        self._begin(run, in_thread)

    def stop(self) -> None:
        """
        Tell the job to stop, wait until it has returned, and resign. Any thread may call this.

        A candidate that is still waiting is withdrawn, also from a call of :meth:`campaign`.
        """
        if (thread := self._end()) not in (None, threading.current_thread()):
            thread.join()
