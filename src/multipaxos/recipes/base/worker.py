"""
The base class of the recipes that run a program's job between ``start`` and ``stop``.

A *worker* is the background loop of one recipe object. It outlasts any outage, but not a fork.
:mod:`multipaxos.recipes.hosting` ends it with its process.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from inspect import isawaitable, signature
from math import inf
from typing import Any, ClassVar, Generic, NoReturn, TypeVar, Unpack

from multipaxos.client.errors import ClosedError
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.base.recipe import KeyedRecipe, RecipeOptions, StoreOrSession
from multipaxos.recipes.execution.callbacks import check_job_has_run
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner, log
from multipaxos.recipes.execution.limiter import EventLike
from multipaxos.recipes.hosting import web_servers
from multipaxos.recipes.hosting.jobs import call_plain_job, prepare_job
from multipaxos.recipes.hosting.registry import REGISTRY, Entry, log_wait
from multipaxos.recipes.hosting.web_servers import Start
from multipaxos.stores.user_functions import check_function, is_async_function
from multipaxos.system.forking import check_for_fork, reset_after_fork
from multipaxos.system.log_once import LogOnce

SLEEP_SECONDS_MAX = 60.0
"""A worker's longest sleep, because the clock may be stepped, or a key changed by hand."""
ERROR_BACKOFF_SECONDS = 0.5
"""The pause after an error."""


@dataclass(eq=False)
class Worker:
    """The state of a background loop that runs *job* for *recipe*."""

    job: Callable[..., object]
    recipe: "WorkerRecipe[Any]"
    threads_or_tasks: set[object] = field(default_factory=set)
    """The threads or tasks for which ``stop`` waits."""
    call: RecipeCall | None = None
    """The call that ``stop`` may cancel."""
    errors: LogOnce = field(default_factory=LogOnce)

    def __post_init__(self) -> None:
        self.runner: RecipeRunner = self.recipe.runner
        self.is_running_job = False
        """Set before the last look at *should_stop*, and until the job's end is recorded."""
        self.started_at = self.runner.now()
        self.stop_requested: EventLike = self.runner.new_event()
        self.ended: EventLike = self.runner.new_event()
        self.is_awaited = True
        """False once ``stop`` has run out of time. The process then ends without the jobs."""

    @property
    def should_stop(self) -> bool:
        """Whether no further job may begin."""
        return self.stop_requested.is_set()

    @property
    def is_busy(self) -> bool:
        """Whether a job is running, or its end is not recorded yet."""
        return self.is_running_job

    @property
    def awaits_job(self) -> bool:
        """Whether the end of the event loop would cancel a job."""
        return self.is_busy and is_async_function(self.job)

    def request_stop(self) -> None:
        """Begin no more jobs, and return at once."""
        self.stop_requested.set()
        if (call := self.call) is not None:
            call.cancel()

    @property
    def job_errors(self) -> tuple[type[BaseException], ...]:
        """What a job can raise. In a thread, even a CancelledError is the job's own."""
        return (Exception, SystemExit) if self.runner.is_async else (BaseException,)

    async def call_job(self, *arguments: object, cancel_event: EventLike | None = None) -> bool:
        """Run the job; return False if it is a coroutine, and *cancel_event* has cancelled it."""
        job = partial(self.job, *arguments)
        is_async = is_async_function(self.job)
        return await self.call_function(job, is_async=is_async, cancel_event=cancel_event)

    async def call_function(
        self,
        job: Callable[[], object],
        *,
        is_async: bool,
        cancel_event: EventLike | None = None,
        leave_event: EventLike | None = None,
    ) -> bool:
        """Like :meth:`call_job`. Under asyncio, *leave_event* ends the wait for a job's thread."""
        runner: Any = self.runner
        if not runner.is_async:
            # As in a task, context variables do not outlive the job, such as Django's time zone.
            check_job_has_run(copy_context().run(call_plain_job, job))
            return True
        from asyncio import CancelledError  # noqa: PLC0415 - blocking programs do not need asyncio

        try:
            if is_async:
                result = job()
            else:
                plain_job = partial(_call_in_thread, job)
                result = await runner.run_in_thread(plain_job, self._outlast_loop, leave_event)
            # A lambda or a decorator may return a coroutine.
            if isawaitable(result):
                return await self._await_in_task(result, cancel_event or runner.new_event())
        except CancelledError as error:
            if runner.current_caller().cancelling():
                raise
            raise RuntimeError("the job has awaited something that was cancelled") from error
        check_job_has_run(result)
        return True

    async def _outlast_loop(self, call: RecipeCall) -> None:
        """Keep the leases of a job in a thread, for which the end of the event loop must wait."""
        self.request_stop()
        if self.is_awaited:
            log_wait(self.recipe.description)
        await self.recipe.leases.run_renewal_loop(call)

    async def _await_in_task(self, work: Awaitable[object], cancel_event: EventLike) -> bool:
        runner: Any = self.runner
        has_finished = False
        job_error: BaseException | None = None

        async def await_work() -> None:
            nonlocal has_finished, job_error
            task = runner.current_caller()
            self.threads_or_tasks.add(task)
            try:
                prepare_job()
                await work
                has_finished = True
            except runner.interruptions:
                raise
            except BaseException as error:  # noqa: BLE001 - SystemExit would end the event loop
                job_error = error
            finally:
                self.threads_or_tasks.discard(task)

        await runner.run_until_event(cancel_event, await_work())
        if job_error is not None:
            _raise_as_job_error(job_error)
        return has_finished


def _call_in_thread(job: Callable[[], object]) -> object:
    try:
        return call_plain_job(job)
    except BaseException as error:  # noqa: BLE001 - it is raised again
        _raise_as_job_error(error)


def _raise_as_job_error(error: BaseException) -> NoReturn:
    """Raise *error* so that no task takes it for its own end, as it would a panic from Rust."""
    if isinstance(error, Exception | SystemExit):
        raise error
    raise RuntimeError(f"the job has raised {error!r}") from error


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
        self._worker: W | None = None
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Leave the job to the parent process."""
        self._worker = None

    @property
    def description(self) -> str:
        """What messages call this recipe."""
        return f"the {self._noun} {self.key!r}"

    @abstractmethod
    async def _work_or_wait(self, worker: W) -> None:
        """Do one round of the worker's loop. After an error, the loop pauses and continues."""

    async def _wind_down(self, worker: W, *, has_loop_ended: bool = False) -> None:
        """Wait for whatever the loop has left running. Does nothing by default."""

    def _start_worker(self, make_worker: Callable[[], W]) -> None:
        """Start a worker here or, in a web server's parent process, in its children."""
        check_for_fork()
        is_parent = not self.is_async and web_servers.is_parent()
        if self._worker is not None or (is_parent and self in web_servers.starts):
            raise RuntimeError(f"{self.description} has a job already: stop it first")
        if not self.is_async:
            start = partial(self._start_here, make_worker)
            web_servers.starts[self] = Start(start, self._request_stop)
        if is_parent:
            web_servers.adapt()
        else:
            self._start_here(make_worker)

    def _start_here(self, make_worker: Callable[[], W]) -> None:
        if self._worker is not None:
            return  # A hook of the web server has started it.
        worker = self._worker = make_worker()
        try:
            if self.runner.is_real:
                REGISTRY.add(Entry(worker, self.description, self.runner.running_loop()))
                web_servers.adapt()
            self.runner.new_job(lambda _: self._run_worker(worker)).start()
        except RuntimeError:  # No event loop runs, or no thread can start.
            self._forget(worker)
            raise

    def _request_stop(self) -> None:
        if (worker := self._worker) is not None:
            worker.request_stop()

    async def _stop_worker(self, timeout_seconds: float = inf) -> bool:
        """Return whether the worker has ended. One of its own jobs does not wait for that."""
        check_for_fork()
        web_servers.starts.pop(self, None)
        worker = self._worker
        self._request_stop()
        if worker is None:
            return True
        if self.runner.current_caller() in worker.threads_or_tasks:
            return False
        await self.runner.wait_for(worker.ended, timeout_seconds)
        if not worker.ended.is_set():
            worker.is_awaited = False
            REGISTRY.discard(worker)
        return worker.ended.is_set()

    async def _run_worker(self, worker: W) -> None:
        worker.threads_or_tasks.add(self.runner.current_caller())
        try:
            await self._repeat_until_stopped(worker)
            await self._wind_down(worker)
        except self.runner.cancellations:  # Only the end of the event loop cancels this task.
            if worker.awaits_job:
                log.warning(
                    "the end of the event loop has cancelled a job of %s: await stop() first",
                    self.description,
                )
            worker.request_stop()
            await self.runner.recover_from_cancellation()
            await self._wind_down(worker, has_loop_ended=True)
        finally:
            self._forget(worker)

    def _forget(self, worker: W) -> None:
        if self._worker is worker:
            self._worker = None
        REGISTRY.discard(worker)
        worker.ended.set()

    async def _repeat_until_stopped(self, worker: W) -> None:
        while self._worker is worker and not worker.should_stop:
            try:
                await self._work_or_wait(worker)
            except ClosedError:
                web_servers.starts.pop(self, None)
                return
            except (MultipaxosError, ValueError) as error:
                self._log_error_once(worker, f"has failed, and will retry: {error}")
                await self.runner.wait_for(worker.stop_requested, ERROR_BACKOFF_SECONDS)

    def _log_error_once(self, worker: W, message: str) -> None:
        if not worker.stop_requested.is_set() and worker.errors.is_due(message):
            log.error("%s %s", self.description, message)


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
