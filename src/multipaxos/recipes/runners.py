"""The runners, which perform the steps of recipes: one in threads, and one under asyncio."""

import asyncio
import os
import secrets
import socket
import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import closing, suppress
from functools import partial
from math import inf
from types import coroutine
from typing import Any, Protocol, TypeVar, cast
from weakref import WeakValueDictionary

from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.client.shell import finish
from multipaxos.client.watching import Change
from multipaxos.recipes.crowds import Gate, paced
from multipaxos.recipes.steps import (
    GRACE_SECONDS,
    Execute,
    NextChange,
    RecipeStep,
    Signal,
    Sleep,
    Steps,
    Wait,
    Watch,
    follow,
)
from multipaxos.system.clock import boot_seconds, wall_milliseconds
from multipaxos.system.forking import tell_after_fork

A = TypeVar("A")

CALLS_MAX, JOBS_MAX = 8, 4
"""So many calls, and so many jobs in the background, send requests to one store at a time."""
_THREAD_NAME = "multipaxos recipe"


class Job(Protocol):
    """Steps that run in the background."""

    def start(self) -> None:
        """Begin to run."""

    def stop(self) -> None:
        """Perform no further step; do not wait for the current one."""


class Runner(ABC):
    """
    What the recipes of one *store* need from their surroundings, apart from steps.

    State: its *id*; the *name* of this process; the gates for calls and jobs; what recipes *share*.
    """

    def __init__(self, store: Any) -> None:
        """Send requests to *store*."""
        self.store = store
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget the parent's callers."""
        self.id, self.name = self.new_id(), f"{socket.gethostname()}:{os.getpid()}"
        self._calls, self._jobs = Gate(CALLS_MAX, self.signal), Gate(JOBS_MAX, self.signal)
        self._shared: WeakValueDictionary[object, Any] = WeakValueDictionary()

    def shared(self, name: object, make: Callable[[], A]) -> A:
        """Return what the store's recipes share under *name*; *make* it if nobody has it."""
        return cast("A", self._shared.get(name) or self._shared.setdefault(name, make()))

    def paced(self, steps: Steps[A], *, is_job: bool = False) -> Steps[A]:
        """Return *steps* that take turns with others. No crowd of calls delays a renewal."""
        gate = self._jobs if is_job else self._calls
        return paced(steps, gate, self.now, self.store.timeout_seconds)

    def now(self) -> float:
        """Return the boot time, so that a holder sees its lease end while its machine sleeps."""
        return boot_seconds()

    def time_of_day(self) -> float:
        """Return the seconds on a clock that other machines roughly share. It may jump."""
        return wall_milliseconds() / 1000

    def new_id(self) -> str:
        """Return a text that nobody else will ever draw."""
        return secrets.token_hex(8)

    @abstractmethod
    def caller(self) -> object:
        """Return the thread or task that is running."""

    @abstractmethod
    def has_ended(self, caller: Any) -> bool:
        """Tell whether the thread or task *caller* has ended."""

    @abstractmethod
    def signal(self) -> Signal:
        """Return a signal that is not set."""

    @abstractmethod
    def job(self, steps: Steps[None]) -> Job:
        """Return a job for *steps* that has not started yet."""

    def send(self, step: Execute) -> Any:
        """Return what the store's ``execute`` returns for *step*."""
        if step.timeout_seconds < self.store.timeout_seconds:
            return self.store.execute(*step.command, timeout_seconds=step.timeout_seconds)
        return self.store.execute(*step.command)


@coroutine
def _perform_all(
    steps: Steps[A], perform: Callable[[RecipeStep], Awaitable[Any]]
) -> Generator[Any, Any, A]:
    """Await *perform* for each of *steps*, and return their result."""
    return (yield from follow(steps, lambda step: perform(step).__await__()))


# ------------------------------------------------------------------------------------------ threads


class ThreadRunner(Runner):
    """Performs steps in the calling thread, and jobs in threads of their own."""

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
    def job(self, steps: Steps[None]) -> "ThreadJob":
        return ThreadJob(self, self.paced(steps, is_job=True))

    def run(self, steps: Steps[A]) -> A:
        """Perform *steps* in this thread, and return their result."""
        return _Call(self).run(steps)


class _Call:
    """One run of steps. State: its *watch*, if any."""

    def __init__(self, runner: ThreadRunner) -> None:
        self._runner = runner
        self._watch: Any = None

    def run(self, steps: Steps[A]) -> A:
        try:
            return finish(_perform_all(steps, self._perform))
        except (KeyboardInterrupt, SystemExit):
            # The program may be ending, so wait for the jobs that give up this call's keys.
            before = threading.enumerate()
            steps.close()
            for thread in set(threading.enumerate()).difference(before):
                if thread.name == _THREAD_NAME and thread.is_alive():
                    thread.join(GRACE_SECONDS)
            raise
        finally:
            steps.close()
            self._end_watch()

    async def _perform(self, step: RecipeStep) -> Any:
        match step:
            case Execute():
                return self._runner.send(step)
            case NextChange():
                seconds = None if step.timeout_seconds == inf else step.timeout_seconds
                return self._watch.next(seconds)
            case Watch(key=key, prefix=prefix, from_link=link):
                old = self._watch
                self._watch = self._runner.store.watch(key, prefix=prefix, from_link=link)
                return old and old.close()  # Only now, so that the new one gets its connection.
            case Wait(signal=signal, seconds=seconds):
                return signal.wait(min(seconds, threading.TIMEOUT_MAX))
            case Sleep(seconds=seconds):
                return self._sleep(min(seconds, threading.TIMEOUT_MAX))

    def _sleep(self, seconds: float) -> None:
        # gevent may replace this class after the import, so it is looked up only now.
        threading.Event().wait(seconds)

    def _end_watch(self) -> None:
        if self._watch is not None:
            self._watch.close()


class _Stopped(BaseException):
    """Ends the thread of a job that was stopped."""


class ThreadJob(_Call):
    """A run of *steps* in a new thread. State: whether it was stopped."""

    def __init__(self, runner: ThreadRunner, steps: Steps[None]) -> None:
        """Perform nothing yet."""
        super().__init__(runner)
        self._steps = steps
        self._is_stopped = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Perform the steps in a new thread."""
        self._thread = threading.Thread(target=self._run, name=_THREAD_NAME, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Perform no further step; do not wait for the current one."""
        self._is_stopped.set()
        self._end_watch()

    def join(self) -> None:
        """Wait for the job's thread, unless called from it."""
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def _run(self) -> None:
        with suppress(_Stopped):
            self.run(self._steps)

    @override
    async def _perform(self, step: RecipeStep) -> Any:
        try:
            return None if self._is_stopped.is_set() else await super()._perform(step)
        finally:
            if self._is_stopped.is_set():
                raise _Stopped

    @override
    def _sleep(self, seconds: float) -> None:
        self._is_stopped.wait(seconds)


_restarts: dict[Job, Callable[[], None]] = {}


def restart_after_fork(job: Job, restart: Callable[[], None] | None) -> None:
    """Call *restart* for *job* in each forked process, after clients are reset; None ends that."""
    if restart is None:
        _restarts.pop(job, None)
    else:
        _restarts[job] = restart


def _restart_all() -> None:
    for restart in tuple(_restarts.values()):
        restart()


if hasattr(os, "register_at_fork"):
    # Hooks run in this order, and that of the clients was registered when they were imported.
    os.register_at_fork(after_in_child=_restart_all)


# ------------------------------------------------------------------------------------------ asyncio


class AsyncRunner(Runner):
    """Performs steps in the calling task, and jobs in tasks of their own."""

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
    def job(self, steps: Steps[None]) -> Job:
        return _AsyncJob(partial(self.run, self.paced(steps, is_job=True)))

    async def run(self, steps: Steps[A]) -> A:
        """Perform *steps*, and return their result."""
        watches: list[Any] = []
        try:
            with closing(steps):
                return await _perform_all(steps, partial(self._perform, watches))
        finally:
            for watch in watches:
                await watch.close()

    async def sleep(self, seconds: float) -> None:
        """Wait *seconds*."""
        await asyncio.sleep(seconds)

    async def wait_for(self, signal: Any, seconds: float) -> None:
        """Wait until *signal* is set, but at most *seconds*."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None if seconds == inf else seconds):
                await signal.wait()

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

    async def next_change(self, watch: Any, seconds: float) -> Change | None:
        """Return the next change of *watch*, or None after *seconds*."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None if seconds == inf else seconds):
                change: Change | None = await anext(watch, None)
                if change is None:
                    raise ClosedError("this client is closed")
                return change
        return None

    async def _perform(self, watches: list[Any], step: RecipeStep) -> Any:
        match step:
            case Execute():
                return await self.send(step)
            case Watch(key=key, prefix=prefix, from_link=link):
                watches.append(self.store.watch(key, prefix=prefix, from_link=link))
                return watches[1:] and await watches.pop(0).close()
            case NextChange(timeout_seconds=seconds):
                return await self.next_change(watches[0], seconds)
            case Wait(signal=signal, seconds=seconds):
                return await self.wait_for(signal, seconds)
            case Sleep(seconds=seconds):
                return await self.sleep(seconds)


_tasks: set[asyncio.Task[None]] = set()
"""The running jobs: an event loop refers to its tasks only weakly."""


class _AsyncJob:
    def __init__(self, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._run = run
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run())
        _tasks.add(self._task)
        self._task.add_done_callback(_tasks.discard)

    def stop(self) -> None:
        if self._task is not None and not self._task.get_loop().is_closed():
            self._task.cancel()
