"""The runner for threads."""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, cast

from typing_extensions import override

from multipaxos.client.shell import finish
from multipaxos.client.watching import Change
from multipaxos.recipes.calls import GRACE_SECONDS, Call, Deadline, Reply, Runner, Work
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
