"""
The base class of schedules and queues, which run a program's job between ``start`` and ``stop``.

A *worker* is the background loop of one recipe object. It outlasts any outage, but not a fork.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from inspect import isawaitable, signature
from math import inf
from typing import Any, ClassVar, Generic, TypeVar, Unpack

from multipaxos.client.errors import ClosedError
from multipaxos.client.user_functions import check_function, is_async_function
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.base.recipe import KeyedRecipe, RecipeOptions, StoreOrSession
from multipaxos.recipes.execution.callbacks import check_job_has_run
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner, log
from multipaxos.recipes.execution.limiter import EventLike
from multipaxos.system.exiting import is_exiting
from multipaxos.system.forking import check_for_fork, reset_after_fork
from multipaxos.system.log_once import LogOnce

SLEEP_SECONDS_MAX = 60.0
"""A worker's longest sleep, because the clock may be stepped, or a key changed by hand."""
ERROR_BACKOFF_SECONDS = 0.5
"""The pause after an error."""


@dataclass(eq=False)
class Worker:
    """The state of a background loop that runs *job*, on the threads or tasks of *runner*."""

    job: Callable[..., object]
    runner: RecipeRunner
    threads_or_tasks: set[object] = field(default_factory=set)
    """The threads or tasks for which ``stop`` waits."""
    call: RecipeCall | None = None
    """The call that ``stop`` may cancel."""
    errors: LogOnce = field(default_factory=LogOnce)

    def __post_init__(self) -> None:
        self.started_at = self.runner.now()
        self.stop_requested = self.runner.new_event()
        self.ended = self.runner.new_event()

    @property
    def should_stop(self) -> bool:
        """Whether no further job may begin."""
        return self.stop_requested.is_set() or is_exiting()

    @property
    def job_errors(self) -> tuple[type[BaseException], ...]:
        """What a job can raise. In a thread, even a CancelledError is the job's own."""
        return (Exception, SystemExit) if self.runner.is_async else (BaseException,)

    async def call_job(self, *arguments: object, cancel_event: EventLike | None = None) -> bool:
        """Run the job; return False if it is a coroutine, and *cancel_event* has cancelled it."""
        job = partial(self.job, *arguments)
        runner: Any = self.runner
        if not runner.is_async:
            # As in a task, context variables do not outlive the job, such as Django's time zone.
            check_job_has_run(copy_context().run(job))
            return True
        from asyncio import CancelledError  # noqa: PLC0415 - blocking programs do not need asyncio

        try:
            result = job() if is_async_function(self.job) else await runner.run_in_thread(job)
            # A lambda or a decorator may return a coroutine.
            if isawaitable(result):
                return await self._await_in_task(result, cancel_event or runner.new_event())
        except CancelledError as error:
            if runner.current_caller().cancelling():
                raise
            raise RuntimeError("the job has awaited something that was cancelled") from error
        check_job_has_run(result)
        return True

    async def _await_in_task(self, work: Awaitable[object], cancel_event: EventLike) -> bool:
        runner: Any = self.runner
        has_finished = False
        exit_request: SystemExit | None = None

        async def await_work() -> None:
            nonlocal has_finished, exit_request
            task = runner.current_caller()
            self.threads_or_tasks.add(task)
            try:
                await work
                has_finished = True
            except SystemExit as error:  # If it ended a task, it would also end the event loop.
                exit_request = error
            finally:
                self.threads_or_tasks.discard(task)

        await runner.run_until_event(cancel_event, await_work())
        if exit_request is not None:
            raise exit_request
        return has_finished


W = TypeVar("W", bound=Worker)


class WorkerRecipe(KeyedRecipe, ABC, Generic[W]):
    """A recipe that has at most one worker."""

    shares_leases = True
    """Recipes with equal options renew their leases together."""
    _noun: ClassVar[str]
    """What messages call the recipe."""

    def __init__(
        self, store: StoreOrSession, *, key: str, **options: Unpack[RecipeOptions]
    ) -> None:
        super().__init__(store, key=key, **options)
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Leave the job to the parent process."""
        self._worker: W | None = None

    @abstractmethod
    async def _work_or_wait(self, worker: W) -> None:
        """Do one round of the worker's loop. After an error, the loop pauses and continues."""

    async def _wind_down(self, worker: W) -> None:
        """Wait for whatever the loop has left running. Does nothing by default."""

    def _start_worker(self, worker: W) -> None:
        check_for_fork()
        if self._worker is not None:
            raise RuntimeError(f"the {self._noun} {self.key!r} has a job already: stop it first")
        self._worker = worker
        try:
            self.runner.new_job(lambda _: self._run_worker(worker)).start()
        except RuntimeError:  # No event loop runs.
            self._worker = None
            raise

    async def _stop_worker(self) -> None:
        check_for_fork()
        if (worker := self._worker) is not None:
            worker.stop_requested.set()
            if worker.call is not None:
                worker.call.cancel()
            if self.runner.current_caller() not in worker.threads_or_tasks:
                await self.runner.wait_for(worker.ended, inf)

    async def _run_worker(self, worker: W) -> None:
        worker.threads_or_tasks.add(self.runner.current_caller())
        try:
            await self._repeat_until_stopped(worker)
            await self._wind_down(worker)
        finally:
            if self._worker is worker:
                self._worker = None
            worker.ended.set()

    async def _repeat_until_stopped(self, worker: W) -> None:
        while self._worker is worker and not worker.should_stop:
            try:
                await self._work_or_wait(worker)
            except ClosedError:
                return
            except (MultipaxosError, ValueError) as error:
                self._log_error_once(worker, f"has failed, and will retry: {error}")
                await self.runner.wait_for(worker.stop_requested, ERROR_BACKOFF_SECONDS)
        if is_exiting() and not worker.stop_requested.is_set():
            log.warning(
                "the %s %r ends here, because this process is exiting", self._noun, self.key
            )

    def _log_error_once(self, worker: W, message: str) -> None:
        if not worker.stop_requested.is_set() and worker.errors.is_due(message):
            log.error("the %s %r %s", self._noun, self.key, message)


def check_job(job: Callable[..., object], *parameters: str, may_be_async: bool) -> None:
    """Raise TypeError now, and not at the first run, if *job* cannot run with its *parameters*."""
    check_function(job, role="the job", may_be_async=may_be_async)
    try:
        # A decorator may pass other arguments to the function that it wraps.
        job_signature = signature(job, follow_wrapped=False)
    except Exception:  # noqa: BLE001 - it may be built in, or have an annotation that is undefined
        return
    try:
        job_signature.bind(*parameters)
    except TypeError as error:
        expected = ", ".join(parameters)
        raise TypeError(f"the job {job!r} must take the arguments ({expected}): {error}") from None


def check_count(name: str, count: int) -> None:
    """Raise ValueError unless the argument *name* is a positive integer."""
    if type(count) is not int or count < 1:
        raise ValueError(f"{name} must be a whole number from 1 up, not {count!r}")


def is_caused_by_exit(error: BaseException) -> bool:
    """Return whether a job may have raised *error* because an exiting Python refuses threads."""
    return is_exiting() and isinstance(error, RuntimeError)
