"""
Queues a proxy's clients that are blocked in BLPOP or the like, together with the server's own.

Each such client has a *place* in the server's queues, but the server does not pop for it. When it
is the client's turn, the server tells the proxy, which then submits the pop itself. A *ticket* is
the number by which the proxy identifies a blocked client's wait.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands.actions import RefusedError
from multipaxos.front_end.commands.relayed import Await
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.front_end.requests.pops import KEY_BYTES, Waiter
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.commands.waits import BLOCKING, wait_of
from multipaxos.runtime.serving.back_end import ServerBackEnd

TURN_SECONDS = 1.0
"""
The time within which a proxy must try a client's pop and report the result.

After that time the client loses its place, so that it does not hold up the clients behind it.
"""


@dataclass(slots=True)
class _Place:
    """The place that one of the proxy's blocked clients has in the server's queues."""

    waiter: Waiter
    size: int
    """The estimated memory that this place takes, in bytes."""
    number: int
    """The id of the proxy's request that is answered when the client's turn comes."""
    end_turn: OnOutcome | None = None
    """The function to call if the proxy's pop finds nothing; None unless a pop is being tried."""
    timeout: Timeout = field(default_factory=Timeout)


class RelayedWaits:
    """Serves a proxy's :class:`Await` requests: "tell me when it is this blocked client's turn"."""

    def __init__(self, back_end: ServerBackEnd, answer: Callable[[int, Outcome], None]) -> None:
        """Queue the proxy's clients together with the blocked clients of *back_end*."""
        self.held_bytes = 0
        """About how much memory all places take."""
        self._back_end, self._answer = back_end, answer
        self._places: dict[int, _Place] = {}
        """Maps each blocked client's ticket to its place in the server's queues."""

    def wait(self, call: Await) -> None:
        """
        Queue a blocked client, or let it go on waiting if it has had a turn but popped nothing.

        The caller must have checked the command in *call*, and the user's right to run it.
        """
        ticket, command = call.ticket, call.command
        if place := self._places.get(ticket):
            end_turn, place.end_turn, place.number = place.end_turn, None, call.number
            place.timeout.cancel()
            if end_turn is not None:
                end_turn(Chosen(link=0, result=None))
            return
        if command[0] not in BLOCKING or (wait := wait_of(command)) is None:
            raise RefusedError("ERR this command does not wait")
        waiter = Waiter(
            command,
            wait._replace(seconds=call.seconds),
            partial(self._ended, ticket),
            record=lambda: lambda _: None,
            give_turn=partial(self._give_turn, ticket),
            is_current=call.is_current,
        )
        size = KEY_BYTES * len(wait.keys) + sum(map(len, command))
        self._places[ticket] = _Place(waiter, size, call.number)
        self.held_bytes += size
        self._back_end.waiters.add(waiter)
        self._back_end.follow_links()

    def leave(self, ticket: int) -> None:
        """Remove the blocked client with this *ticket* from the queues, if it is still there."""
        if ticket in self._places:
            self._back_end.waiters.remove(self._forget(ticket).waiter)

    def stop(self) -> None:
        """End all waits."""
        for ticket in tuple(self._places):
            self.leave(ticket)

    def _give_turn(self, ticket: int, end_turn: OnOutcome) -> None:
        place = self._places[ticket]
        place.end_turn = end_turn
        place.timeout.set(self._back_end.port.clock, TURN_SECONDS, partial(self.leave, ticket))
        self._answer(place.number, Chosen(link=0, result=True))

    def _ended(self, ticket: int, outcome: Outcome | None) -> None:
        place = self._forget(ticket)
        if place.end_turn is None:
            self._answer(place.number, outcome or Chosen(link=0, result=None))

    def _forget(self, ticket: int) -> _Place:
        place = self._places.pop(ticket)
        place.timeout.cancel()
        self.held_bytes -= place.size
        return place
