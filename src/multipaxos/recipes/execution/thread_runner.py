"""
Runs the recipes in programs that use threads.

Recipes are written once, as coroutines. With this runner, they block instead of suspending.
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, cast

from typing_extensions import override

from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.watching import Change
from multipaxos.recipes.execution.calls import (
    GRACE_SECONDS,
    Deadline,
    JobFunction,
    RecipeCall,
    RecipeRunner,
    Reply,
)
from multipaxos.recipes.execution.limiter import EventLike


class ThreadRunner(RecipeRunner):
    """Blocks the calling thread, and runs each background job in a thread of its own."""

    is_async = False

    @override
    def current_caller(self) -> object:
        return threading.current_thread()

    @override
    def has_ended(self, caller: threading.Thread) -> bool:
        return not caller.is_alive()

    @override
    def new_event(self) -> EventLike:
        return threading.Event()

    @override
    def new_job(self, work: JobFunction) -> "ThreadJob":
        return ThreadJob(self, work)

    @override
    def start_cleanup_job(self, work: JobFunction) -> None:
        with suppress(RuntimeError):  # The program is ending.
            job = self.new_job(work)
            job.start()
            if isinstance(sys.exception(), KeyboardInterrupt | SystemExit):
                job.join(GRACE_SECONDS)  # The program may exit as soon as the call has raised.

    @override
    async def wait_for(self, event: threading.Event, seconds: float) -> None:
        event.wait(min(seconds, threading.TIMEOUT_MAX))

    @override
    async def next_change(self, watch: Any, seconds: float) -> Change | None:
        """Wait up to *seconds* for the next change of the keys that *watch* follows."""
        timeout_seconds = None if seconds == inf else seconds
        return cast("Change | None", watch.next(timeout_seconds))


class _Stopped(BaseException):
    """Ends the thread of a job that was stopped."""


class ThreadJob(RecipeCall):
    """Runs *work* in a new thread. A thread cannot be cancelled, so the job checks a stop flag."""

    def __init__(self, runner: ThreadRunner, work: JobFunction) -> None:
        super().__init__(runner, runner.job_limiter)
        self._work = work
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="multipaxos recipe", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self) -> None:
        """Make the job end at its next request or wait, and return at once."""
        self._stopped.set()
        self._close_watch(self._watch)

    def join(self, seconds: float | None = None) -> None:
        """Wait for the job's thread, unless called from it."""
        if self._thread is not threading.current_thread():
            self._thread.join(seconds)

    @override
    async def execute(self, *command: str) -> Reply:
        with self._raise_if_stopped():
            return await super().execute(*command)

    @override
    async def next_change(self, deadline: Deadline) -> Change | None:
        with self._raise_if_stopped():
            return await super().next_change(deadline)

    @override
    async def sleep(self, seconds: float) -> None:
        with self._raise_if_stopped():
            await self.wait(self._stopped, seconds)

    def _run(self) -> None:
        with suppress(_Stopped), self:
            run_blocking(self._work(self))

    @contextmanager
    def _raise_if_stopped(self) -> Iterator[None]:
        if self._stopped.is_set():
            raise _Stopped
        try:
            yield
        finally:
            if self._stopped.is_set():
                raise _Stopped
