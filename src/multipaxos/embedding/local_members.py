"""Read and change the members through the embedded server."""

from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from typing import Any

from multipaxos.chain.links import Outcome
from multipaxos.client.member_list import MemberList, read_member_list
from multipaxos.embedding.event_loop import EventLoop
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.server import Server


@dataclass(frozen=True, slots=True)
class LocalMembers:
    """The local *server*, and a function that runs commands on it. Methods yield awaitables."""

    server: Server
    event_loop: EventLoop
    ask: Callable[..., Awaitable[Outcome]]

    def look(self, *, asks_around: bool) -> Generator[Awaitable[Any], Any, MemberList]:
        """Return the server's view of the members."""
        yield from ()
        return read_member_list(self.server.members(asks_around=asks_around))

    def execute(self, command: Command) -> Generator[Awaitable[Any], Any, Outcome]:
        """Run *command* and return its outcome."""
        outcome: Outcome = yield self.ask(*command)
        return outcome

    def pause(self, seconds: float) -> Generator[Awaitable[Any], Any, None]:
        """Sleep for *seconds*."""
        yield self.event_loop.sleep(seconds)
