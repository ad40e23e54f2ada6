"""
An asyncio client in virtual time, in which the test decides how each request is delivered.

It serves the tests of atomic functions.
"""

import asyncio
from collections.abc import Callable, Coroutine
from enum import Enum, auto
from itertools import count
from random import Random
from typing import Any, NoReturn, TypeVar

from tests.client.fake_cluster import A, FakeCluster, FakeConnection
from tests.valkey.simulation import VirtualLoop
from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.client.calls import Argument, Timeout, to_strings
from multipaxos.client.errors import NotReachableError
from multipaxos.front_end.commands.actions import InvalidCommandError
from multipaxos.front_end.commands.multipaxos_commands import limit_batch_results
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.pipelines import TRANSACTION
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.objects.atomic.async_runner import AsyncAtomicRunner
from multipaxos.stores.methods import AsyncMethods

T = TypeVar("T")

LATENCY_SECONDS = 0.001


class Delivery(Enum):
    """What becomes of a request."""

    ANSWERED = auto()
    UNREACHABLE = auto()
    REFUSED = auto()
    REQUEST_LOST = auto()
    REPLY_LOST = auto()
    RESENT = auto()
    """The first reply is lost, and the servers have not kept the result of a transaction."""
    LATE = auto()
    """The request is applied after its sender has timed out."""


class VirtualRunner(AsyncAtomicRunner):
    """The real runner of atomic functions, on the event loop's virtual clock."""

    @override
    def _now(self) -> float:
        return asyncio.get_running_loop().time()


class SimulatedStore(AsyncMethods):
    """A client of *cluster*. It lists the *requests* that it has sent, with their times."""

    def __init__(self, cluster: FakeCluster | None = None, seed: int = 0) -> None:
        # By default, a single server with the key-value state machine.
        self.cluster = cluster or FakeCluster(A, machine=Dictionary())
        self.timeout_seconds = 5.0
        self.delivery_for: Callable[[Command], Delivery] = lambda _: Delivery.ANSWERED
        self.latency_seconds: Callable[[], float] = lambda: LATENCY_SECONDS
        self.requests: list[tuple[float, Command]] = []
        self._seed = seed
        self._request_numbers = count(1)

    @override
    async def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        """Return Chosen (committed), Refused (certainly not applied), or Unknown."""
        arguments = to_strings(command)
        self.requests.append((now(), arguments))
        delivery = self.delivery_for(arguments)
        seconds = timeout_seconds or self.timeout_seconds
        try:
            async with asyncio.timeout(seconds):
                return await self._exchange(arguments, delivery, seconds)
        except TimeoutError:
            return Unknown(reason="no answer came")

    async def _exchange(self, command: Command, delivery: Delivery, seconds: float) -> Outcome:
        loop = asyncio.get_running_loop()
        if delivery in (Delivery.UNREACHABLE, Delivery.REFUSED, Delivery.REQUEST_LOST):
            await asyncio.sleep(self.latency_seconds())
            if delivery is Delivery.UNREACHABLE:
                raise NotReachableError("nobody answers")
            if delivery is Delivery.REFUSED:
                return Refused(reason="NOPERM no")
            return Unknown(reason="lost")
        # Once it is sent, a request does not depend on its sender.
        applied: asyncio.Future[Outcome] = loop.create_future()
        delay = self.latency_seconds()
        if delivery is Delivery.LATE:
            delay += seconds
        loop.call_later(delay, lambda: applied.set_result(self._apply(command)))
        outcome = await asyncio.shield(applied)
        await asyncio.sleep(self.latency_seconds())
        is_written = command[0] == TRANSACTION and isinstance(outcome, Chosen) and outcome.result
        if delivery is Delivery.RESENT and is_written and isinstance(outcome.result, tuple):
            return Chosen(link=outcome.link, result=Failure(RESULT_TOO_LARGE.text))
        return Unknown(reason="lost") if delivery is Delivery.REPLY_LOST else outcome

    def _apply(self, command: Command) -> Outcome:
        try:
            command = FakeConnection(self.cluster.servers[A]).validate_command(command)
        except InvalidCommandError as error:
            return Refused(reason=str(error))
        request_id = RequestID(f"store-{self._seed}-{next(self._request_numbers)}", 1)
        outcome = self.cluster.apply(request_id, len(self.cluster.links), command)
        assert isinstance(outcome, Chosen)
        return Chosen(link=outcome.link, result=limit_batch_results(command, outcome.result))

    @override
    def _new_atomic_runner(self) -> AsyncAtomicRunner:
        runner = VirtualRunner(self)
        runner._rng = Random(self._seed)  # noqa: SLF001 - its random source
        return runner

    @override
    async def _member_list(self) -> NoReturn:
        raise NotImplementedError

    @override
    async def _reconfigure(self, change: object, *, force: bool) -> NoReturn:
        raise NotImplementedError

    @property
    def commits(self) -> list[Command]:
        """The requests that would write a value."""
        return [command for _, command in self.requests if is_commit(command)]


def is_commit(command: Command) -> bool:
    """Return whether *command* commits the writes of atomic functions."""
    return command[0] == TRANSACTION and not {"MSET", "SET", "DEL"}.isdisjoint(command)


def now() -> float:
    """Return the virtual time."""
    return asyncio.get_running_loop().time()


def run_in_virtual_time(main: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main)
