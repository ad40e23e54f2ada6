"""The runner for asyncio."""

import asyncio
from collections.abc import Awaitable
from typing import Any, cast

from typing_extensions import override

from multipaxos.client.asynchronous import at_most
from multipaxos.client.errors import ClosedError
from multipaxos.client.watching import Change
from multipaxos.recipes.calls import Call, Job, Runner, Work
from multipaxos.recipes.crowds import Signal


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
