"""Read and change the members through the embedded server."""

from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from typing import Any

from multipaxos.chain.links import Outcome
from multipaxos.client.roster import Roster, read_roster
from multipaxos.embedding.surroundings import Surroundings
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.server import Server


@dataclass(frozen=True, slots=True)
class Own:
    """The local *server*, and a function that runs commands on it. Methods yield awaitables."""

    server: Server
    surroundings: Surroundings
    ask: Callable[..., Awaitable[Outcome]]

    def look(self, *, asks_around: bool) -> Generator[Awaitable[Any], Any, Roster]:
        """Return the server's view of the members."""
        yield from ()
        return read_roster(self.server.members(asks_around=asks_around))

    def execute(self, command: Command) -> Generator[Awaitable[Any], Any, Outcome]:
        """Run *command* and return its outcome."""
        outcome: Outcome = yield self.ask(*command)
        return outcome

    def pause(self, seconds: float) -> Generator[Awaitable[Any], Any, None]:
        """Sleep for *seconds*."""
        yield self.surroundings.sleep(seconds)
