"""
The I/O of recipes such as locks: all their requests and waits go through a :class:`RecipeCall`.

Recipes are written once, as coroutines, like the client (see
:mod:`multipaxos.client.transport.backend`). With a blocking store they never suspend. So the same
code runs in threads, under asyncio and in the simulator.
"""

import logging
import os
import secrets
import socket
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import starmap
from math import inf, isnan
from typing import Any, ClassVar, NamedTuple, Protocol, Self, TypeAlias, TypeVar, cast
from weakref import WeakValueDictionary

from multipaxos.chain.outcomes import Chosen
from multipaxos.client.calls import result_or_raise
from multipaxos.client.errors import (
    ClosedError,
    CommandError,
    NotReachableError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.client.multiplexing.coalescing import pack_batch
from multipaxos.client.servers import ExtensibleTimeout
from multipaxos.client.sessions.request_state import RETRYABLE_CODES
from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.machines.pipelines import (
    PIPELINE_COMMANDS_MAX,
    TRANSACTION,
    expect_value,
    pack_conditional_transaction,
)
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_LOST, RESULT_TOO_LARGE
from multipaxos.objects.listings import list_keys
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter, EventLike
from multipaxos.recipes.execution.store_protocol import RecipeStore
from multipaxos.system.clock import boot_seconds, wall_milliseconds
from multipaxos.system.fork_safe_log import ForkSafeLogger
from multipaxos.system.forking import reset_after_fork

A = TypeVar("A")

GRACE_SECONDS = 1.0
"""How long requests may continue after a deadline. With timeout 0, the store's timeout applies."""
RETRY_SECONDS = 0.1
"""The pause before a failed request is repeated."""
CONFLICTS_MAX = 10
"""After this many transactions whose condition failed, a call checks that it can succeed at all."""
CONCURRENT_CALLS_MAX = 64
"""
The maximum number of calls that send requests to one store at a time.

The store batches most of their requests. Even if each call needs its own connection, the store's
pool is larger, so a lease renewal in the background never waits for a connection.
"""
CONCURRENT_JOBS_MAX = 4
"""The maximum number of background jobs that send requests to one store at a time."""

log = ForkSafeLogger(logging.getLogger("multipaxos.recipes"))

JobFunction: TypeAlias = Callable[["RecipeCall"], Coroutine[Any, Any, None]]


class BackgroundJob(Protocol):
    """Work that runs in the background."""

    def start(self) -> None:
        """Begin to run."""

    def stop(self) -> None:
        """Make the job end at its next wait, and return at once."""


class RecipeRunner(ABC):
    """
    Provides clocks, events and background jobs to the recipes of one *store*.

    Calls and background jobs have separate concurrency limits, so calls never delay a renewal.
    """

    is_async: ClassVar[bool]
    is_real: ClassVar = True
    """False in the simulator, whose workers have nothing to do with the life of this process."""
    cancellations: ClassVar[tuple[type[BaseException], ...]] = ()
    """What the end of an event loop raises in each of its tasks."""

    def __init__(self, store: RecipeStore) -> None:
        self.store = store
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Reset the state that must not be shared with the parent process."""
        self.id = self.new_id()
        self.name = f"{socket.gethostname()}:{os.getpid()}"
        """The name of this process, as others see it."""
        self.call_limiter = ConcurrencyLimiter(CONCURRENT_CALLS_MAX, self.new_event)
        self.job_limiter = ConcurrencyLimiter(CONCURRENT_JOBS_MAX, self.new_event)
        self._shared_objects: WeakValueDictionary[object, Any] = WeakValueDictionary()
        """The objects that the store's recipes share, by name."""

    def shared_object(self, name: object, make: Callable[[], A]) -> A:
        """Return the object that the store's recipes share under *name*; *make* it if missing."""
        shared = self._shared_objects.get(name) or self._shared_objects.setdefault(name, make())
        return cast("A", shared)

    def now(self) -> float:
        """Return the seconds since boot. They include suspend, during which a lease can expire."""
        return boot_seconds()

    def time_of_day(self) -> float:
        """Return the seconds on a clock that other machines roughly share. It may jump."""
        return wall_milliseconds() / 1000

    def time_of_day_ms(self) -> int:
        """Return :meth:`time_of_day` in whole milliseconds."""
        return round(1000 * self.time_of_day())

    async def servers_time(self) -> float:
        """Return the servers' time of day; the local time if the server runs in this process."""
        clock = self.store._servers_clock  # noqa: SLF001 - not for users
        if clock is None:
            return self.time_of_day()
        # Reading the clock opens connections. So one caller reads it, and the others hit the cache.
        limiter = self.shared_object(clock, lambda: ConcurrencyLimiter(1, self.new_event))
        permit = limiter.request_permit()
        try:
            if not permit.is_set():
                await self.wait_for(permit, inf)
            return float(await clock.read())
        finally:
            limiter.release_permit(permit)

    def new_id(self) -> str:
        """Return a unique random id."""
        return secrets.token_hex(8)

    def running_loop(self) -> Any:
        """Return the caller's event loop, or raise RuntimeError; None if this runner needs none."""
        return None

    @contextmanager
    def meanwhile(self, work: JobFunction) -> Iterator[None]:
        """Do *work* in the background until the block ends, such as a warning after some time."""
        job = self.new_job(work)
        with suppress(RuntimeError):  # No thread can start. The block matters more.
            job.start()
        try:
            yield
        finally:
            job.stop()

    def start_cleanup_job(self, work: JobFunction) -> None:
        """Start a job that releases the keys that a call has left behind."""
        with suppress(RuntimeError):  # The program or its event loop is ending.
            self.new_job(work).start()

    @abstractmethod
    def current_caller(self) -> object:
        """Return the thread or task that is running."""

    @abstractmethod
    def has_ended(self, caller: Any) -> bool:
        """Return whether the thread or task *caller* has ended."""

    @abstractmethod
    def new_event(self) -> EventLike:
        """Return an event that is not set."""

    @abstractmethod
    def new_job(self, work: JobFunction) -> BackgroundJob:
        """Return a job for *work* that has not started yet."""

    @abstractmethod
    async def wait_for(self, event: Any, seconds: float) -> None:
        """Wait until *event* is set, but at most *seconds*."""

    @abstractmethod
    async def next_change(self, watch: Any, seconds: float) -> Change | None:
        """Return the next change of *watch*, or None after *seconds*. May raise ClosedError."""


@dataclass(frozen=True, slots=True)
class Deadline:
    """
    The time *at* which a call gives up, on *clock*. Requests get *grace_seconds* more.

    A deadline without grace is strict. Any other lets a reply that keeps arriving finish.
    """

    clock: Callable[[], float]
    at: float
    grace_seconds: float = 0.0

    @classmethod
    def after(cls, clock: Callable[[], float], timeout_seconds: float | None) -> "Deadline":
        """Return the deadline of a call that waits *timeout_seconds*; None means for ever."""
        if timeout_seconds is not None and isnan(timeout_seconds):
            raise ValueError("timeout_seconds must be a number of seconds or None, not nan")
        seconds = inf if timeout_seconds is None else max(0.0, timeout_seconds)
        grace_seconds = GRACE_SECONDS if seconds else inf
        return cls(clock, clock() + seconds, grace_seconds)

    def capped_at(self, seconds: float) -> "Deadline":
        """Return the earlier of this deadline and the one *seconds* from now."""
        return Deadline(self.clock, min(self.at, self.clock() + seconds))

    @property
    def seconds_left(self) -> float:
        """The time until the deadline; negative after it."""
        return self.at - self.clock()

    @property
    def has_passed(self) -> bool:
        """Whether the deadline has passed."""
        return self.seconds_left <= 0


class Reply(NamedTuple):
    """A command's *result*, and the *link* that holds it or as of which it was read."""

    link: int
    result: Any


class RecipeCall:
    """One call of a recipe's method, or one job; use it in a ``with`` block."""

    def __init__(
        self,
        runner: RecipeRunner,
        limiter: ConcurrencyLimiter,
        timeout_seconds: float | None = None,
    ) -> None:
        self.deadline = Deadline.after(runner.now, timeout_seconds)
        """When the call gives up. Each request is also limited by the store's timeout."""
        self._runner = runner
        self._limiter = limiter
        self._permit: EventLike | None = None
        """The limiter's permit, which the call keeps from a request until its next wait."""
        self._watch: Any = None
        self._watch_from_link = 0
        self.is_cancelled = False
        """Whether another thread or task wants the call to end."""
        self._conflict_count = 0
        """How many of its transactions have failed because of their conditions."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._release_permit()
        self._close_watch(self._watch)

    async def execute(self, *command: str) -> Reply:
        """Return the reply to *command*, or raise as the store's methods do."""
        seconds = await self.acquire_permit()
        store = self._runner.store
        timeout_option: dict[str, float] = {}
        if not self.deadline.grace_seconds:
            # A renewal must return in time to tell the holder that its lease is ending.
            timeout_option["timeout_seconds"] = min(seconds, store.timeout_seconds)
        elif seconds < store.timeout_seconds:
            timeout_option["timeout_seconds"] = ExtensibleTimeout(seconds)
        outcome = store.execute(*command, **timeout_option)
        if self._runner.is_async:
            outcome = await outcome
        if isinstance(outcome, Chosen):  # The cluster has executed the command.
            self._limiter.last_reply_at = self._runner.now()
        result: Any = result_or_raise(outcome)
        if command[0] == TRANSACTION and RESULT_TOO_LARGE in (result or ()):
            # The request was retried, and the servers keep only short results for duplicates.
            raise UnknownOutcomeError(RESULT_LOST)
        return Reply(outcome.link, result)

    async def read_all(self, *reads: Command) -> Reply:
        """Return the results of *reads*. A few reads with short results see the same moment."""
        starts = range(0, len(reads), PIPELINE_COMMANDS_MAX)
        batches = [pack_batch(reads[start : start + PIPELINE_COMMANDS_MAX]) for start in starts]
        try:
            replies = [await self.execute(*cast("Command", batch)) for batch in batches]
        except CommandError:
            await self.execute(*reads[0])  # Its error says why, as with a custom state machine.
            raise
        results = [result for reply in replies for result in reply.result]
        for index, result in enumerate(results):
            if isinstance(result, Failure):  # The batch has left the read out, or it has failed.
                _, results[index] = await self.execute(*reads[index])
        return Reply(replies[0].link, results)

    async def transact(
        self,
        watched: Mapping[str, str | None],
        *commands: Command,
        conditions: Sequence[Command] = (),
    ) -> Reply:
        """
        Run *commands* atomically if the *watched* keys match, and any further *conditions* hold.

        Otherwise the result is None.
        """
        conditions = [*starmap(expect_value, watched.items()), *conditions]
        reply = await self.execute(*pack_conditional_transaction(conditions, commands))
        if reply.result is not None:
            return reply
        self._conflict_count += 1
        if self._conflict_count >= CONFLICTS_MAX:
            # MGET shows a collection as missing, so the caller would retry forever. GET raises.
            for key, expected_value in watched.items():
                if expected_value is None:
                    await self.execute("GET", key)
            self._conflict_count = 0
        return reply

    async def key_suffixes(self, prefix: str) -> list[str]:
        """Return the rest of each key that starts with *prefix*, in order."""

        async def send(command: Command) -> Any:
            return (await self.execute(*command)).result

        return [key.removeprefix(prefix) for key in await list_keys(send, prefix)]

    def watch(self, from_link: int, *, key: str | None = None, prefix: str | None = None) -> None:
        """Watch *key*, or all keys with *prefix*, instead of whatever this call watched before."""
        self._release_permit()
        old_watch, self._watch = self._watch, None
        self._watch_from_link = from_link
        with suppress(NotReachableError):  # An embedded server is restarting.
            self._watch = self._runner.store.watch(
                key, prefix=prefix, from_link=from_link, yield_missed=True
            )
        self._close_watch(old_watch)  # Only now, so that the new watch reuses its connection.

    async def next_change(self, deadline: Deadline) -> Change | None:
        """Return the watch's next change, or None at the *deadline*. May raise ClosedError."""
        self._release_permit()
        seconds = deadline.seconds_left
        if seconds <= 0 or self.is_cancelled:
            return None
        try:
            if self._watch is not None:
                return await self._runner.next_change(self._watch, seconds)
        except ClosedError:
            if self.deadline.has_passed:
                return None  # It was cancelled meanwhile.
            if not self._runner.store._restarts_after_halt:  # noqa: SLF001 - not for users
                raise
        # A server in this process has failed and is restarting, which ends its watches. Report a
        # gap, so that the caller rereads.
        await self.sleep(min(RETRY_SECONDS, seconds))
        return Change(link=self._watch_from_link - 1, index=0, key=None, value=None, missed=True)

    def cancel(self) -> None:
        """Let the deadline pass now, and end any wait for a change. Any thread may call this."""
        self.deadline = Deadline(self._runner.now, self._runner.now(), GRACE_SECONDS)
        self.is_cancelled = True
        self._close_watch(self._watch)

    async def wait(self, event: EventLike, seconds: float) -> None:
        """Wait until *event* is set, but at most *seconds*."""
        self._release_permit()
        await self._runner.wait_for(event, max(0.0, seconds))

    async def sleep(self, seconds: float) -> None:
        """Wait *seconds*."""
        await self.wait(self._runner.new_event(), seconds)

    async def retry_on_outage(self, attempt: Callable[[], Awaitable[A]]) -> A:
        """Return the result of *attempt*, repeating it through outages until the deadline."""
        while True:
            try:
                return await attempt()
            except MultipaxosError as error:
                await self.back_off_or_raise(error)

    async def back_off_or_raise(self, error: MultipaxosError) -> None:
        """Pause before a retry. Raise *error* if it is not an outage, or if time is up."""
        if not is_outage(error) or self.deadline.has_passed:
            raise error
        await self.sleep(min(RETRY_SECONDS, self.deadline.seconds_left))

    async def acquire_permit(self) -> float:
        """
        Wait for a permit, unless the call has one; return the seconds that are left for a request.

        The wait fails at the deadline, or when no call has had a reply within the store's timeout.
        So overload only delays a request.
        """
        runner = self._runner
        limiter = self._limiter
        started_at = runner.now()
        seconds = self.deadline.seconds_left + self.deadline.grace_seconds
        if seconds <= 0:
            raise NotReachableError("there was no time left to ask a server")
        permit = self._permit = self._permit or limiter.request_permit()
        while (seconds_left := seconds - (runner.now() - started_at)) > 0:
            if permit.is_set():
                return seconds_left
            last_progress_at = max(started_at, limiter.last_reply_at)
            seconds_until_timeout = last_progress_at + runner.store.timeout_seconds - runner.now()
            if seconds_until_timeout <= 0:
                break
            await runner.wait_for(permit, min(seconds_left, seconds_until_timeout))
        raise NotReachableError("this program's earlier requests are still unanswered")

    def _release_permit(self) -> None:
        permit, self._permit = self._permit, None
        if permit is not None:
            self._limiter.release_permit(permit)

    def _close_watch(self, watch: Any) -> None:
        if watch is None:
            return
        closing = watch.close()
        if closing:
            run_blocking(closing)  # Under asyncio, too, a watch closes at once.


def is_outage(error: MultipaxosError) -> bool:
    """Return whether *error* means only that the cluster did not serve in time."""
    if isinstance(error, RefusedError):
        return error.code in RETRYABLE_CODES
    return isinstance(error, NotReachableError | UnknownOutcomeError)


def is_refusal(error: BaseException) -> bool:
    """Return whether *error* means that nothing was done, as in a full cluster."""
    return isinstance(error, CommandError | RefusedError) and not is_outage(error)


async def none_if_refused(work: Awaitable[A]) -> A | None:
    """Return the result of *work*; None if the chain refuses one of its requests."""
    try:
        return await work
    except MultipaxosError as error:
        if not is_refusal(error):
            raise
        return None
