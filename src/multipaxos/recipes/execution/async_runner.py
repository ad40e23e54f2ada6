"""Provides waiting and background jobs under asyncio, for recipes such as locks and queues."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from typing import Any, ClassVar, cast
from weakref import WeakSet

from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.client.transport.asyncio_backend import none_on_timeout
from multipaxos.client.watching import Change
from multipaxos.recipes.execution.calls import (
    GRACE_SECONDS,
    BackgroundJob,
    JobFunction,
    RecipeCall,
    RecipeRunner,
)
from multipaxos.recipes.execution.limiter import EventLike


class AsyncRunner(RecipeRunner):
    """Suspends the calling task, and runs jobs in tasks of their own."""

    is_async = True
    cancellations = (asyncio.CancelledError,)
    interruptions: ClassVar[tuple[type[BaseException], ...]] = (*cancellations, KeyboardInterrupt)
    """What may be raised in a job's coroutine without being the job's own error."""

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._cleanup_tasks: WeakSet[asyncio.Task[None]] = WeakSet()

    @override
    def running_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    @override
    def current_caller(self) -> object:
        try:
            return asyncio.current_task() or self
        except RuntimeError:
            return self  # Twisted drives this coroutine, and has no tasks.

    @override
    def has_ended(self, caller: Any) -> bool:
        return caller is not self and caller.done()

    @override
    def new_event(self) -> EventLike:
        return asyncio.Event()

    @override
    def new_job(self, work: JobFunction) -> BackgroundJob:
        return _AsyncJob(self, work)

    @override
    async def wait_for(self, event: Any, seconds: float) -> None:
        await none_on_timeout(seconds, event.wait())

    @override
    async def next_change(self, watch: Any, seconds: float) -> Change | None:
        try:
            return await none_on_timeout(seconds, anext(watch))
        except StopAsyncIteration:
            raise ClosedError("this store is closed") from None

    def can_caller_await(self) -> bool:
        """Return whether the calling thread could await a coroutine of the store."""
        return self.store._can_caller_await()  # noqa: SLF001 - not for users

    async def run_job(self, work: JobFunction) -> None:
        """Do *work* as a job, in the calling task."""
        # The job sends its requests through `call`. The limiter caps how many run concurrently.
        with RecipeCall(self, self.job_limiter) as call:
            await work(call)

    @override
    def start_cleanup_job(self, work: JobFunction) -> None:
        with suppress(RuntimeError):  # The program or its event loop is ending.
            job = self.new_job(work)
            job.start()
            if isinstance(job, _AsyncJob) and job.task is not None:
                self._cleanup_tasks.add(job.task)

    async def recover_from_cancellation(self) -> None:
        """Let the calling task go on after the loop's end, once its call is cleaned up."""
        cast("asyncio.Task[Any]", self.current_caller()).uncancel()
        if tasks := [task for task in self._cleanup_tasks if not task.done()]:
            await asyncio.wait(tasks, timeout=GRACE_SECONDS)

    async def run_in_thread(
        self, work: Callable[[], object], meanwhile: JobFunction, leave_event: Any = None
    ) -> object:
        """
        Return the result of *work*, even after a cancellation, which cannot stop a thread.

        The job *meanwhile* runs from such a cancellation until *work* has ended. If *leave_event*
        is set first, return None, and let nothing wait for the thread.
        """
        loop = asyncio.get_running_loop()
        has_ended = leave_event or asyncio.Event()
        future: Future[object] = Future()

        def run() -> None:
            try:
                future.set_result(work())
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                future.set_exception(error)
            with suppress(RuntimeError):  # The thread was left behind, and the loop is closed.
                loop.call_soon_threadsafe(has_ended.set)

        # Long jobs could fill the loop's default executor, which also resolves the servers' names.
        threading.Thread(
            target=copy_context().run,
            args=[run],
            name="multipaxos job",
            daemon=leave_event is not None,
        ).start()
        try:
            await has_ended.wait()
        except asyncio.CancelledError:
            cast("asyncio.Task[Any]", self.current_caller()).uncancel()
            await self.run_until_event(has_ended, self.run_job(meanwhile))
            await has_ended.wait()
        return future.result() if future.done() else None

    async def run_until_event(self, event: Any, work: Awaitable[object]) -> None:
        """Await *work*, but cancel it once *event* is set."""
        work_task = asyncio.ensure_future(work)
        event_task = asyncio.ensure_future(event.wait())
        event_task.add_done_callback(lambda _: work_task.cancel())
        try:
            await work_task
        except asyncio.CancelledError:
            # Suppress only the cancellation that the event has caused.
            if not event.is_set() or cast("asyncio.Task[Any]", self.current_caller()).cancelling():
                raise
        finally:
            event_task.cancel()


_running_tasks: set[asyncio.Task[None]] = set()
"""The running jobs: an event loop refers to its tasks only weakly."""


class _AsyncJob:
    def __init__(self, runner: AsyncRunner, work: JobFunction) -> None:
        self._runner = runner
        self._work = work
        self.task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self.task = asyncio.get_running_loop().create_task(self._runner.run_job(self._work))
        _running_tasks.add(self.task)
        self.task.add_done_callback(_running_tasks.discard)

    def stop(self) -> None:
        if self.task is not None and not self.task.get_loop().is_closed():
            self.task.cancel()
