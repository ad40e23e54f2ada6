"""
Runs blocking commands, such as BLPOP, at a proxy. Each command takes two steps.

The first step is the *wait*: the proxy asks a server to tell it when an element may be available.
The second is the *pop*: an ordinary request that takes the element. The client's timeout can end
only the wait, never the pop. So no client gets nil while a pop may still take an element for it.
"""

from dataclasses import dataclass
from functools import partial
from itertools import count

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands.relayed import Await, Leave
from multipaxos.front_end.requests.pops import Pops, Waiter
from multipaxos.machines.commands.waits import pinned, reads_of_last_ids
from multipaxos.machines.pipelines import pack
from multipaxos.machines.state_machine import Failure
from multipaxos.proxy.requests import ProxyRequests
from multipaxos.proxy.server_connection import Surroundings
from multipaxos.proxy.upstream import ServerCall, Upstream

SHORTEST_SECONDS = 0.001


@dataclass(slots=True)
class _Place:
    """A blocked client's place in the server's queue."""

    ticket: int
    """The number by which the server knows this client."""
    ends_at: float
    call: ServerCall | None = None
    """The latest ``Await`` call that was made for this client; None before the first."""


class Waits:
    """
    Keeps the proxy's clients that wait in a blocking command, such as BLPOP.

    It implements :class:`~multipaxos.front_end.back_end.Waiters`.
    """

    def __init__(self, requests: ProxyRequests, upstream: Upstream, around: Surroundings) -> None:
        """Send the waits to a server through *upstream*, and the pops through *requests*."""
        self.left: list[Leave] = []
        """The messages, not sent yet, that tell the server which clients have stopped waiting."""
        self._upstream, self._clock = upstream, around.clock
        self._pops = Pops(requests, around.clock, around.log, lambda: around.servers.progress.link)
        self._places: dict[Waiter, _Place] = {}
        self._tickets = count(1)

    def __len__(self) -> int:
        """Return how many clients are blocked."""
        return len(self._places)

    def add(self, waiter: Waiter) -> None:
        """Register the blocked *waiter*, and ask a server to say when its pop may succeed."""
        ends_at = self._clock.seconds() + waiter.wait.seconds
        self._places[waiter] = _Place(next(self._tickets), ends_at)
        if reads := reads_of_last_ids(waiter.command):
            # For XREAD, first replace each ``$`` by the stream's current last id. If the wait were
            # sent to another server after a failover, ``$`` would stand for a later entry there,
            # and the entries in between would be missed.
            pin = partial(self._pin, waiter)
            waiter.pop = self._pops.submit(pack(reads, reads=True), lambda _: None, pin)
        else:
            self._wait(waiter)

    def remove(self, waiter: Waiter) -> None:
        """End the wait of *waiter*. From now on, no element may be popped for it."""
        place = self._places.pop(waiter)
        if waiter.pop is not None:
            self._pops.withdraw(waiter.pop)
        if place.call is not None:
            self._upstream.cancel(place.call)
            if place.call.open:
                self.left.append(Leave(place.ticket))
                self._upstream.flush_soon()

    def _pin(self, waiter: Waiter, outcome: Outcome) -> None:
        """Replace each ``$`` in the waiter's XREAD by that stream's last id, from *outcome*."""
        if isinstance(outcome, Chosen) and isinstance(outcome.result, tuple):
            waiter.command = pinned(waiter.command, outcome.result)
            streams = sum(not isinstance(one, Failure) for one in outcome.result)
            waiter.is_current = streams == len(waiter.wait.keys)
            outcome = Chosen(link=outcome.link, result=None)
        self._popped(waiter, outcome)

    def _wait(self, waiter: Waiter) -> None:
        place = self._places[waiter]

        def make(number: int) -> Await:
            left = max(SHORTEST_SECONDS, place.ends_at - self._clock.seconds())
            seconds = waiter.wait.seconds and left
            return Await(number, place.ticket, waiter.command, seconds, waiter.is_current)

        place.call = self._upstream.add(
            ServerCall(make, partial(self._waited, waiter), is_wait=True)
        )

    def _waited(self, waiter: Waiter, outcome: Outcome) -> None:
        if isinstance(outcome, Chosen) and outcome.result is True:
            popped = partial(self._popped, waiter)
            waiter.pop = self._pops.submit(waiter.command, lambda _: None, popped)
        else:
            self._end(waiter, outcome)

    def _popped(self, waiter: Waiter, outcome: Outcome) -> None:
        waiter.pop = None
        if _is_nil(outcome) and not waiter.is_timed_out:
            self._wait(waiter)
        else:
            self._end(waiter, outcome)

    def _end(self, waiter: Waiter, outcome: Outcome) -> None:
        self.remove(waiter)
        waiter.on_outcome(None if _is_nil(outcome) else outcome)


def _is_nil(outcome: Outcome) -> bool:
    return isinstance(outcome, Chosen) and outcome.result is None
