"""A real proxy in virtual time, and its routes to the servers."""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from multipaxos.client.servers import Servers
from multipaxos.instruments.invariants.names import NO_INTERRUPTION
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.clock import Gate, SimulatedClock, VirtualTime
from multipaxos.instruments.simulation.redis.connections import DISTANCES, Pipe, Receiver
from multipaxos.instruments.simulation.redis.port import AcceptedEnd, Reactor, ServersPort
from multipaxos.proxy.line import Surroundings
from multipaxos.proxy.proxy import Proxy


@dataclass(eq=False)
class _Behind:
    """A *receiver* that hears nothing while *gate* is closed, and then all that it has missed."""

    gate: Gate
    receiver: Receiver

    def receive(self, data: bytes) -> None:
        self.gate.run(partial(self.receiver.receive, data))

    def receive_close(self) -> None:
        self.gate.run(self.receiver.receive_close)


class Route:
    """
    The way from a proxy to a server's *port*.

    State: the gates that hold up its *requests* and its *replies*; the proxy's newest receiver.
    """

    def __init__(self, time: VirtualTime, port: ServersPort, seconds: float) -> None:
        """Begin open. The server is so many *seconds* away."""
        self.port, self._time, self._seconds = port, time, seconds
        self.requests, self.replies = Gate(), Gate()
        self._receiver: Receiver | None = None

    def dial(self, receiver: Receiver) -> Pipe:
        """Return a pipe to the server. If that is down, *receiver* soon hears so."""
        self._receiver = receiver
        back = Pipe(self._time, self._seconds, _Behind(self.replies, receiver))
        end = self.port.accept(back)
        if end is None:
            back.close()
            return back
        return Pipe(self._time, self._seconds, _Behind(self.requests, end))

    def reset(self) -> None:
        """Break the connection. Replies on their way are lost, but requests still arrive."""
        if self._receiver is not None:
            self._time.call_later(0.0, self._receiver.receive_close)


class SimulatedProxy:
    """
    The endpoint of a *proxy*, which pauses while its *gate* is closed.

    State: its *routes*, by server; and the connections that it may close because of a gap.
    """

    def __init__(
        self,
        name: str,
        time: VirtualTime,
        ports: Iterable[ServersPort],
        rng: Random,
        timeout_seconds: float,
    ) -> None:
        """Start a proxy that knows all *ports*."""
        self.name, self.gate = name, Gate()
        self.reactor: Any = Reactor(SimulatedClock(time, gate=self.gate), turn_seconds=0.0)
        self.routes = {port.name: Route(time, port, rng.choice(DISTANCES)) for port in ports}
        around = Surroundings(
            name=name,
            servers=Servers([(uid, 6379) for uid in self.routes]),
            clock=self.reactor,
            dial=lambda at, receiver: self.routes[at[0]].dial(_Behind(self.gate, receiver)),
            log=self,
            timeout_seconds=timeout_seconds,
        )
        self.proxy = Proxy(around)
        self.account = self.proxy.accounts[()]
        self._may_close: set[object] = set()
        feed: Any = self.account.channels
        feed._begin_anew = partial(self._check_gap, feed._begin_anew)  # noqa: SLF001

    def accept(self, to_client: Pipe) -> Receiver:
        """Return the proxy's end of a new connection."""
        return AcceptedEnd(self, to_client)

    def build(self) -> Any:
        """Return the protocol of a new connection."""
        return self.proxy.buildProtocol(None)

    def closed(self, end: AcceptedEnd) -> None:
        """I18: only its client, or a gap in its messages, ends a connection."""
        if not end.has_client_left and end.connection not in self._may_close:
            raise InvariantViolation(NO_INTERRUPTION, None, f"{self.name} disconnects a client")

    def note(self, event: str, text: str, **fields: object) -> None:
        """Log nothing."""

    alert = note

    def _check_gap(self, begin_anew: Any, why: str) -> None:
        """I18: subscribers stay while a server that can be used has their messages."""
        after = self.account.channels.after
        for line in self.account.upstream.usable():
            node = self.routes[line.server[0]].port.node
            if node and (after is None or node.port.message_log.complete_after <= after):
                wrong = f"{self.name} drops its subscribers, but {node.uid} has their messages"
                raise InvariantViolation(NO_INTERRUPTION, None, wrong)
        connections = self.proxy.shared.connections
        self._may_close |= {one for one in connections if one.intake.caller.subscriptions}
        begin_anew(why)
