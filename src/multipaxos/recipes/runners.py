"""The two runners: one for threads, and one for asyncio."""

import asyncio
import sys
import threading
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, cast

from typing_extensions import override

from multipaxos.client.asynchronous import at_most
from multipaxos.client.errors import ClosedError
from multipaxos.client.shell import finish
from multipaxos.client.watching import Change
from multipaxos.recipes.calls import GRACE_SECONDS, Call, Deadline, Job, Reply, Runner, Work
from multipaxos.recipes.crowds import Signal


class ThreadRunner(Runner):
    """Blocks the calling thread, and runs jobs in threads of their own."""

    is_async = False

    @override
    def caller(self) -> object:
        return threading.current_thread()

    @override
    def has_ended(self, caller: threading.Thread) -> bool:
        return not caller.is_alive()

    @override
    def signal(self) -> Signal:
        return threading.Event()

    @override
    def job(self, work: Work) -> "ThreadJob":
        return ThreadJob(self, work)

    @override
    def clean_up(self, work: Work) -> None:
        with suppress(RuntimeError):  # The program is ending.
            (job := self.job(work)).start()
            if isinstance(sys.exception(), KeyboardInterrupt | SystemExit):
                job.join(GRACE_SECONDS)  # It may end as soon as the call has raised.

    @override
    async def wait_for(self, signal: threading.Event, seconds: float) -> None:
        signal.wait(min(seconds, threading.TIMEOUT_MAX))

    @override
    async def next_change(self, watch: Any, seconds: float) -> Change | None:
        return cast("Change | None", watch.next(None if seconds == inf else seconds))


class _Stopped(BaseException):
    """Ends the thread of a job that was stopped."""


class ThreadJob(Call):
    """*work* in a new thread. Nothing can cancel a thread, so it looks whether it was *stopped*."""

    def __init__(self, runner: ThreadRunner, work: Work) -> None:
        """Run nothing yet."""
        super().__init__(runner, runner.jobs)
        self._work = work
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="multipaxos recipe", daemon=True)

    def start(self) -> None:
        """Begin to run."""
        self._thread.start()

    def stop(self) -> None:
        """End the work where it waits next; do not wait for that."""
        self._stopped.set()
        self._close(self._watch)

    def join(self, seconds: float | None = None) -> None:
        """Wait for the job's thread, unless called from it."""
        if self._thread is not threading.current_thread():
            self._thread.join(seconds)

    @override
    async def execute(self, *command: str) -> Reply:
        with self._unless_stopped():
            return await super().execute(*command)

    @override
    async def next_change(self, end: Deadline) -> Change | None:
        with self._unless_stopped():
            return await super().next_change(end)

    @override
    async def sleep(self, seconds: float) -> None:
        with self._unless_stopped():
            await self.wait(self._stopped, seconds)

    def _run(self) -> None:
        with suppress(_Stopped), self:
            finish(self._work(self))

    @contextmanager
    def _unless_stopped(self) -> Iterator[None]:
        if self._stopped.is_set():
            raise _Stopped
        try:
            yield
        finally:
            if self._stopped.is_set():
                raise _Stopped


class AsyncRunner(Runner):
    """Suspends the calling task, and runs jobs in tasks of their own."""

    is_async = True

    @override
    def caller(self) -> object:
        try:
            return asyncio.current_task() or self
        except RuntimeError:
            return self  # Twisted drives this coroutine, and has no tasks.

    @override
    def has_ended(self, caller: Any) -> bool:
        return caller is not self and caller.done()

    @override
    def signal(self) -> Signal:
        return asyncio.Event()

    @override
    def job(self, work: Work) -> Job:
        return _AsyncJob(self, work)

    @override
    async def wait_for(self, signal: Any, seconds: float) -> None:
        await at_most(seconds, signal.wait())

    @override
    async def next_change(self, watch: Any, seconds: float) -> Change | None:
        try:
            return await at_most(seconds, anext(watch))
        except StopAsyncIteration:
            raise ClosedError("this client is closed") from None

    async def run_job(self, work: Work) -> None:
        """Do *work* as a job, in the calling task."""
        with Call(self, self.jobs) as call:
            await work(call)

    async def work_until(self, signal: Any, work: Awaitable[object]) -> None:
        """Await *work*, but cancel it once *signal* is set."""
        working, waiting = asyncio.ensure_future(work), asyncio.ensure_future(signal.wait())
        waiting.add_done_callback(lambda _: working.cancel())
        try:
            await working
        except asyncio.CancelledError:
            if not signal.is_set() or cast("asyncio.Task[Any]", self.caller()).cancelling():
                raise
        finally:
            waiting.cancel()


_tasks: set[asyncio.Task[None]] = set()
"""The running jobs: an event loop refers to its tasks only weakly."""


class _AsyncJob:
    def __init__(self, runner: AsyncRunner, work: Work) -> None:
        self._runner, self._work = runner, work
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._runner.run_job(self._work))
        _tasks.add(self._task)
        self._task.add_done_callback(_tasks.discard)

    def stop(self) -> None:
        if self._task is not None and not self._task.get_loop().is_closed():
            self._task.cancel()
