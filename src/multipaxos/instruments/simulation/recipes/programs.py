"""A simulated application, with its clock, tasks and client, that uses our asyncio recipes."""

import json
from collections.abc import Awaitable, Callable, Coroutine, Generator
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from types import coroutine
from typing import Any, cast

from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.client.errors import ClosedError
from multipaxos.client.watching import Change
from multipaxos.front_end.requests.ids import RequestIDPool
from multipaxos.instruments.simulation.recipes.change_feed import SimulatedChangeFeed
from multipaxos.machines.pipelines import BATCH_SUBCOMMAND, pack_pipeline
from multipaxos.recipes.execution.async_runner import AsyncRunner
from multipaxos.recipes.execution.calls import JobFunction
from multipaxos.recipes.execution.store_protocol import RecipeStore

LATENCY_SECONDS = 0.003
"""The longest time that a message between a program and a server takes."""
RETRY_SECONDS = 0.4
"""How long a request waits for one server before it tries another."""
WAIT_SECONDS_MIN = 1e-6
"""
The minimum length of a wait, in seconds.

A shorter wait could be rounded to zero, and the clock would then never reach the deadline.
"""


class TaskStopped(BaseException):
    """Raised in a task that was stopped, or whose program has died."""


@coroutine
def _suspend() -> Generator[None, None, None]:
    yield


@dataclass(eq=False)
class Task:
    """One coroutine of *program*."""

    program: "ClientProgram"
    work: Callable[[], Coroutine[Any, Any, object]]
    is_stopped: bool = False
    _coroutine: Coroutine[Any, Any, object] | None = None

    def start(self) -> None:
        """Begin to run, unless the program is dead."""
        if not self.program.is_dead:
            self._coroutine = self.work()
            self.program.tasks[self] = None
            self.wake()

    def stop(self) -> None:
        """Stop the task, by making its current or next wait raise :class:`TaskStopped`."""
        self.is_stopped = True
        self.wake()

    def done(self) -> bool:
        """Return whether the task, once started, has ended."""
        return self not in self.program.tasks

    def wake(self) -> None:
        """Let the task recheck its wait condition, as soon as its program is not paused."""
        self.program.time.call_at(self.program.paused_until, self.resume)

    def resume(self) -> None:
        """Run until the next wait."""
        program = self.program
        if self._coroutine is None or self not in program.tasks:
            return
        if program.is_paused and not program.is_dead:
            self.wake()
            return
        program.current_task = self
        try:
            self._coroutine.send(None)
        except BaseException as error:
            del program.tasks[self]
            if not isinstance(error, StopIteration | TaskStopped):
                raise


@dataclass(eq=False)
class TaskSignal:
    """Like ``asyncio.Event``, for a single waiting *task*."""

    task: Task | None = None
    _is_set: bool = False

    def set(self) -> None:
        """Wake the task that waits, if any."""
        self._is_set = True
        if self.task is not None:
            self.task.wake()

    def is_set(self) -> bool:
        """Return whether the event was set."""
        return self._is_set


class ClientProgram(AsyncRunner):
    """
    A simulated client process, whose clock runs at *clock_rate* times the simulator's speed.

    It stands in for two things that recipes need: the asyncio event loop that runs their tasks, and
    the client (the *store*) through which they send commands.
    """

    is_real = False
    interruptions = (TaskStopped,)
    _servers_clock = None
    _restarts_after_halt = False
    _make_pool = None

    def __init__(
        self, feed: SimulatedChangeFeed, name: str, *, clock_rate: float, timeout_seconds: float
    ) -> None:
        self.feed = feed
        """The simulated cluster's changes to keys, which watches read."""
        self.time = feed.cluster.time
        self.rng = Random(f"{feed.cluster.seed}/{name}")
        super().__init__(cast("RecipeStore", self))  # It has only what simulated recipes use.
        self.name = name
        self.timeout_seconds = timeout_seconds
        self.tasks: dict[Task, None] = {}
        """The tasks that have not ended, as an ordered set."""
        self.current_task = Task(self, partial(self.sleep, 0))
        """The task that is running now."""
        self.paused_until = self.cut_off_until = 0.0
        """Until when the program is paused, and until when it is cut off from the servers."""
        self.is_dead = False
        self._clock_rate = clock_rate
        self._clock_origin = self.rng.uniform(0, 1e4)
        self._server = self.rng.choice(feed.cluster.uids)
        """The server to which the program sends its requests."""
        self._ids = RequestIDPool(self.new_id)

    @property
    def is_paused(self) -> bool:
        """Whether the program is paused now. Its clock keeps running during a pause."""
        return self.time.now < self.paused_until

    @property
    def is_cut_off(self) -> bool:
        """Whether the program is currently unable to exchange messages with the servers."""
        return self.time.now < self.cut_off_until

    def start(self, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Run *work* in a new task."""
        Task(self, work).start()

    def die(self) -> None:
        """End all tasks. They send nothing more."""
        self.is_dead = True
        for task in tuple(self.tasks):
            task.resume()

    async def wait(self, is_ready: Callable[[], bool], seconds: float) -> None:
        """
        Wait until ``is_ready()`` returns true, but for at most *seconds* on the program's clock.

        Whoever makes *is_ready* true must wake the task.
        """
        task = self.current_caller()
        end = self.time.now + max(seconds, WAIT_SECONDS_MIN) / self._clock_rate
        timer = None if end == inf else self.time.call_at(end, task.resume)
        try:
            while not (self.is_dead or task.is_stopped):
                if is_ready() or self.time.now >= end:
                    return
                await _suspend()
            raise TaskStopped
        finally:
            if timer is not None:
                timer.cancelled = True

    async def sleep(self, seconds: float) -> None:
        """Wait *seconds* on the program's clock."""
        await self.wait(lambda: False, seconds)

    async def network_delay(self) -> None:
        """Wait as long as a message takes."""
        await self.sleep(self.rng.uniform(0, LATENCY_SECONDS))

    # -- the event loop's interface ----------------------------------------------------------------

    @override
    def now(self) -> float:
        return self._clock_origin + self.time.now * self._clock_rate

    @override
    def time_of_day(self) -> float:
        return self.time.now

    @override
    def new_id(self) -> str:
        return f"{self.rng.getrandbits(48):012x}"

    @override
    def can_caller_await(self) -> bool:
        return True

    @override
    def current_caller(self) -> Task:
        return self.current_task

    @override
    def new_job(self, work: JobFunction) -> Task:
        return Task(self, partial(self.run_job, work))

    @override
    def has_ended(self, caller: Task) -> bool:
        return caller not in self.tasks

    @override
    def new_event(self) -> TaskSignal:
        return TaskSignal()

    @override
    async def wait_for(self, event: TaskSignal, seconds: float) -> None:
        event.task = self.current_caller()
        await self.wait(event.is_set, seconds)

    @override
    async def run_in_thread(
        self, work: Callable[[], object], meanwhile: JobFunction, leave_event: Any = None
    ) -> object:
        return work()  # Virtual time has no threads.

    @override
    async def run_until_event(self, event: TaskSignal, work: Awaitable[object]) -> None:
        # Ignore *event*, which asks to cancel the work when its lock is lost. Simulated work
        # checks for itself whether it still holds the lock.
        await work

    @override
    async def next_change(self, watch: "SimulatedWatch", seconds: float) -> Change | None:
        return await watch.next(seconds)

    # -- the client's interface --------------------------------------------------------------------

    async def execute(self, *command: str, timeout_seconds: float = inf) -> Outcome:
        """Send *command* and return its outcome. Like a real client, retry with the same id."""
        if command[1:2] == (BATCH_SUBCOMMAND,):
            # A batch is a JSON list of reads. These servers lack the Redis protocol layer, which
            # packs such a list into one pipeline command.
            command = pack_pipeline([*map(tuple, json.loads(command[2]))], reads=True)
        cluster = self.feed.cluster
        end = self.now() + min(timeout_seconds, self.timeout_seconds)
        await self.network_delay()
        call = cluster.open_call(*self._ids.take(), command, on_return=self.current_caller().wake)
        while not call.answered:
            seconds = end - self.now()
            if seconds <= 0:
                break
            server = self._server
            if cluster.servers[server].up and not self.is_cut_off:
                # The simulator may pause the server in the middle of handling the request. So send
                # it from a separate simulator event, where such a pause cannot hold up this task.
                self.time.call_at(self.time.now, partial(cluster.retry, call, server))
                await self.wait(lambda: call.answered, min(seconds, RETRY_SECONDS))
            else:
                await self.sleep(min(seconds, RETRY_SECONDS / 10))
            if not isinstance(call.outcome, Chosen):  # It is not known to be committed.
                self._server = self.rng.choice([uid for uid in cluster.uids if uid != server])
        await self.network_delay()
        self._ids.release(call.request_id)
        # A refused retry proves nothing, because an earlier attempt may still take effect.
        is_final = not isinstance(call.outcome, Refused) or len(call.tried) == 1
        if call.outcome is None or self.is_cut_off or not is_final:
            return Unknown(reason="no server answered in time")
        return call.outcome

    def watch(
        self, key: str | None, *, prefix: str | None, from_link: int, yield_missed: bool
    ) -> "SimulatedWatch":
        """Return an object that reports changes to *key*, or else to all keys with *prefix*."""
        assert yield_missed, "recipes reread their keys after missed changes"
        if key is not None:
            return SimulatedWatch(self, key.__eq__, from_link)
        return SimulatedWatch(
            self, lambda changed_key: changed_key.startswith(prefix or ""), from_link
        )


class SimulatedWatch:
    """A watch of the keys for which *matches* is true, from log entry *from_link* on."""

    def __init__(
        self, program: ClientProgram, matches: Callable[[str], object], from_link: int
    ) -> None:
        self._program = program
        self._matches = matches
        self._from_link = from_link
        self._next_index = program.feed.first_change_index(from_link)
        """The index in ``program.feed.changes`` of the next change to examine."""
        self._waiting_task: Task | None = None
        self._is_closed = False

    async def next(self, seconds: float) -> Change | None:
        """Return the next change, or None after *seconds*."""
        program = self._program
        end = self._program.now() + seconds
        task = self._waiting_task = program.current_caller()
        program.feed.listeners[task.wake] = None
        try:
            await program.wait(lambda: self._is_closed or self._has_change(), seconds)
        finally:
            del program.feed.listeners[task.wake]
            self._waiting_task = None
        if self._is_closed:
            raise ClosedError("this watch is closed")
        await program.network_delay()
        while program.is_cut_off and program.now() < end:
            await program.sleep(min(RETRY_SECONDS, end - program.now()))
        if program.is_cut_off or not self._has_change():
            return None
        self._next_index += 1
        return program.feed.changes[self._next_index - 1]

    async def close(self) -> None:
        """End any wait for a change."""
        self._is_closed = True
        if self._waiting_task is not None:
            self._waiting_task.wake()

    def _has_change(self) -> bool:
        changes = self._program.feed.changes
        while self._next_index < len(changes):
            change = changes[self._next_index]
            # A change with *missed* marks a gap in the feed, which concerns every watch.
            if change.link >= self._from_link and (change.missed or self._matches(change.key)):
                return True
            self._next_index += 1
        return False
