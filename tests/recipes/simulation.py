"""
A simulated cluster for testing recipes.

A *program* is a simulated client process, which a recipe accepts in place of a connected client.
The attribute ``store`` of a recipe is the program that it belongs to.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from multipaxos.client.calls import result_or_raise
from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NONE
from multipaxos.instruments.simulation.recipes.change_feed import SimulatedChangeFeed
from multipaxos.instruments.simulation.recipes.programs import ClientProgram
from multipaxos.machines import find_machine


@dataclass
class BackgroundCall:
    """A call that runs in its own task. *returned_at* is a virtual time, initially None."""

    result: Any = None
    returned_at: float | None = None


class RecipeSimulation:
    """Three key-value servers in virtual time, and their client programs."""

    def __init__(self) -> None:
        """Start the servers, and wait for their master."""
        self.cluster = SimulatedCluster(
            strategies=strategy_names(master=True),
            founded=True,  # The cluster is already bootstrapped.
            weather=NONE,  # The network has no faults.
            traced=False,
            machine=find_machine("dictionary"),
        )
        self.cluster.has_real_requests = True  # Use the real server's request handling.
        self.change_feed = SimulatedChangeFeed(self.cluster)
        self.programs: list[ClientProgram] = []
        self.cluster.start()
        self.wait(2)
        self._other_client = self.program()

    @property
    def now(self) -> float:
        """The current virtual time, in seconds."""
        return self.cluster.time.now

    def program(self) -> ClientProgram:
        """Return a new program, whose requests time out after two seconds."""
        program = ClientProgram(
            self.change_feed, f"program-{len(self.programs)}", clock_rate=1, timeout_seconds=2
        )
        self.programs.append(program)
        return program

    def start(self, program: ClientProgram, work: Callable[[], Awaitable[Any]]) -> BackgroundCall:
        """Start *work* in a new task of *program*."""
        call = BackgroundCall()

        async def task() -> None:
            call.result = await work()
            call.returned_at = self.now

        program.start(task)
        return call

    def run(self, program: ClientProgram, work: Callable[[], Awaitable[Any]]) -> Any:
        """Return the result of *work*, which runs in a new task of *program*."""
        return self.wait_for_result(self.start(program, work))

    def wait_for_result(self, call: BackgroundCall) -> Any:
        """Run the simulation until *call* returns, and return its result."""
        assert self.cluster.run_until(lambda: call.returned_at is not None, limit_seconds=300)
        return call.result

    def call(self, *command: str) -> Any:
        """Return the result of another client's *command*."""
        return result_or_raise(
            self.run(self._other_client, lambda: self._other_client.execute(*command))
        )

    def wait(self, seconds: float) -> None:
        """Advance the virtual time."""
        self.cluster.run_for(seconds)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Pause a majority of the servers."""
        for uid in "AB":
            self.cluster.pause(uid)
        self.wait(1.5)
        yield
        for uid in "AB":
            self.cluster.resume(uid)

    @contextmanager
    def record_commands(self) -> Iterator[list[str]]:
        """Collect the names of the commands that programs send."""
        names: list[str] = []
        before = len(self.cluster.calls)
        yield names
        names += [call.command[0] for call in list(self.cluster.calls.values())[before:]]
