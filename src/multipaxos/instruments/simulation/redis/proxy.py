"""A real proxy in virtual time, and its network paths to the servers."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from multipaxos.client.servers import Servers, format_endpoint
from multipaxos.front_end.port.io_worker import IoWorker
from multipaxos.instruments.invariants.names import NO_INTERRUPTION
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.clock import PauseGate, SimulatedClock, VirtualTime
from multipaxos.instruments.simulation.redis.connections import LATENCIES_SECONDS, Pipe, Receiver
from multipaxos.instruments.simulation.redis.node import SimulatedClientPort
from multipaxos.instruments.simulation.redis.reactor import (
    ITERATION_DURATIONS_SECONDS,
    SimulatedReactor,
)
from multipaxos.instruments.simulation.redis.transport import Transport
from multipaxos.proxy.login_context import LoginContext
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import ProxyEnvironment


@dataclass(eq=False)
class _PausableReceiver:
    """Holds back everything for a *receiver* while *gate* is closed, and delivers it afterwards."""

    gate: PauseGate
    receiver: Receiver

    def receive(self, data: bytes) -> None:
        self.gate.run(partial(self.receiver.receive, data))

    def receive_close(self) -> None:
        self.gate.run(self.receiver.receive_close)


class NetworkPath:
    """The network between a proxy and one server. Each direction has a gate that can stall it."""

    def __init__(self, time: VirtualTime, port: SimulatedClientPort, seconds: float) -> None:
        """Model the path to the server at *port*, with a latency of *seconds* in each direction."""
        self.port, self._time, self._latency_seconds = port, time, seconds
        self.request_gate, self.reply_gate = PauseGate(), PauseGate()
        self._receiver: Receiver | None = None

    def dial(self, receiver: Receiver) -> Pipe:
        """
        Connect to the server, and return the pipe for sending to it.

        Replies go to *receiver*. If the server is down, *receiver* soon learns that the connection
        is closed.
        """
        self._receiver = receiver
        reply_pipe = Pipe(
            self._time, self._latency_seconds, _PausableReceiver(self.reply_gate, receiver)
        )
        server_end = self.port.accept(reply_pipe)
        if server_end is None:
            reply_pipe.close()
            return reply_pipe
        return Pipe(
            self._time, self._latency_seconds, _PausableReceiver(self.request_gate, server_end)
        )

    def reset(self) -> None:
        """Break the connection. Replies on their way are lost, but requests still arrive."""
        if self._receiver is not None:
            self._time.call_later(0.0, self._receiver.receive_close)


class SimulatedProxy:
    """A real proxy that simulated clients can connect to. Closing its ``gate`` pauses it."""

    def __init__(
        self,
        name: str,
        time: VirtualTime,
        ports: Iterable[SimulatedClientPort],
        rng: Random,
        timeout_seconds: float,
        inject_bug: Callable[[LoginContext], None],
    ) -> None:
        """
        Start a proxy for the servers at *ports*.

        The proxy has one Account object for all clients with the same credentials. *inject_bug* is
        called with each new account, and may put a deliberate bug into it.
        """
        self.name, self.gate, self._inject_bug = name, PauseGate(), inject_bug
        self._time = time
        self.server_switches: list[tuple[float, str]] = []
        """The moments at which it has begun to use another server, each with a description."""
        self.reactor: Any = SimulatedReactor(
            SimulatedClock(time, gate=self.gate), rng.choice(ITERATION_DURATIONS_SECONDS)
        )
        self.paths = {
            port.name: NetworkPath(time, port, rng.choice(LATENCIES_SECONDS)) for port in ports
        }
        self._by_address = {path.port.address: path for path in self.paths.values()}
        environment = ProxyEnvironment(
            name=name,
            servers=Servers([*self._by_address]),
            clock=self.reactor,
            dial=lambda address, receiver: self._by_address[address].dial(
                _PausableReceiver(self.gate, receiver)
            ),
            log=self,
            timeout_seconds=timeout_seconds,
        )
        self.proxy = Proxy(environment, make_worker=self._make_io_worker)

    @property
    def has_retried(self) -> bool:
        """Whether it has sent a request to a second server."""
        return any(
            login_context.upstream.retries for login_context in self.proxy.login_contexts.values()
        )

    def may_switch_server_within(self, seconds: float) -> bool:
        """Tell whether it returns to a master that it has avoided, within *seconds* around now."""
        upstreams = (login_context.upstream for login_context in self.proxy.login_contexts.values())
        ends = (
            connection.not_preferred_until
            for upstream in upstreams
            for connection in upstream.connections.values()
        )
        return any(abs(end - self.reactor.seconds()) < seconds for end in ends)

    def accept(self, to_client: Pipe) -> Receiver:
        """Return the proxy's end of a new connection."""
        return Transport(self, to_client)

    def build_protocol(self) -> Any:
        """Return the Twisted protocol that serves a new connection."""
        return self.proxy.buildProtocol(None)

    def on_transport_closed(self, transport: Transport) -> None:
        """Do nothing. A simulated proxy never stops, so it needs no list of its connections."""

    def info_event(self, event: str, text: str, **fields: object) -> None:  # noqa: ARG002
        """Remember when the proxy turns to another server, and log nothing."""
        if event == "server":
            ports = (path.port for path in self.paths.values())
            (port,) = (port for port in ports if format_endpoint(port.address) == fields["address"])
            self.server_switches.append((self._time.now, f"{self.name} turns to {port.name}"))

    warning_event = info_event

    def _make_io_worker(self, login_context: LoginContext) -> IoWorker:
        """
        Prepare a new *login_context* for the simulation, and return an I/O worker for it.

        An *login_context* serves all clients of the proxy that have the same credentials. Its *I/O
        worker* reads their sockets and serves simple commands without Twisted.

        Preparing the account installs the simulation's deliberate bug, if any. It also installs
        :meth:`_check_gap`, a check that runs before the proxy disconnects subscribers that have
        missed messages.
        """
        feed: Any = login_context.pubsub_feed
        feed._disconnect_subscribers = partial(
            self._check_gap, login_context, feed._disconnect_subscribers
        )  # noqa: SLF001
        self._inject_bug(login_context)
        return IoWorker(login_context.port)

    def _check_gap(
        self, login_context: LoginContext, drop_subscribers: Callable[[str], None], reason: str
    ) -> None:
        """
        Check that the proxy cannot recover the Pub/Sub messages that it has missed.

        Raise InvariantViolation if a server that the proxy can use still has those messages
        (invariant I18 in docs/reference/invariants.md). Otherwise call *drop_subscribers*, which
        disconnects the subscribers of *login_context*.
        """
        after = login_context.pubsub_feed.fetched_link
        for connection in login_context.upstream.usable_connections():
            node = self._by_address[connection.server].port.node
            if node and after is not None and node.back_end.message_log.complete_after <= after:
                message = f"{self.name} drops its subscribers, but {node.uid} has their messages"
                raise InvariantViolation(NO_INTERRUPTION, None, message)
        drop_subscribers(reason)
