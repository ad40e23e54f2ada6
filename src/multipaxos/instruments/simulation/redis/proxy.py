"""Runs the real code of our Redis proxy in virtual time, with simulated paths to the servers."""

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
    """Buffers everything for *receiver* while *gate* is paused, and delivers it afterwards."""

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
        self.port = port
        self._time = time
        self._latency_seconds = seconds
        self.request_gate = PauseGate()
        self.reply_gate = PauseGate()
        self._receiver: Receiver | None = None

    def dial(self, receiver: Receiver) -> Pipe:
        """
        Connect to the server, and return the pipe for sending to it.

        Replies go to *receiver*. If the server is down, *receiver* soon learns that the connection
        is closed.
        """
        self._receiver = receiver
        reply_receiver = _PausableReceiver(self.reply_gate, receiver)
        reply_pipe = Pipe(self._time, self._latency_seconds, reply_receiver)
        server_end = self.port.accept(reply_pipe)
        if server_end is None:
            reply_pipe.close()
            return reply_pipe
        request_receiver = _PausableReceiver(self.request_gate, server_end)
        return Pipe(self._time, self._latency_seconds, request_receiver)

    def reset(self) -> None:
        """Break the connection. Replies on their way are lost, but requests still arrive."""
        if self._receiver is not None:
            self._time.call_later(0.0, self._receiver.receive_close)


class SimulatedProxy:
    """A real proxy that simulated clients can connect to. Its ``gate`` can pause it."""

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

        The proxy has one LoginContext for all clients with the same credentials. *inject_bug* is
        called with each new login context, and may put a deliberate bug into it.
        """
        self.name = name
        self.gate = PauseGate()
        self._inject_bug = inject_bug
        self._time = time
        self.server_switches: list[tuple[float, str]] = []
        """The times at which the proxy switched to another server, each with a description."""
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
        """Whether the proxy has sent a request to a second server."""
        return any(context.upstream.retries for context in self.proxy.login_contexts.values())

    def may_switch_server_within(self, seconds: float) -> bool:
        """Return whether the proxy stops avoiding a server within *seconds* before or after now."""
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
        """Act as the proxy's log: record its switches to another server, and drop other events."""
        if event == "server":
            ports = (path.port for path in self.paths.values())
            (port,) = (port for port in ports if format_endpoint(port.address) == fields["address"])
            self.server_switches.append((self._time.now, f"{self.name} turns to {port.name}"))

    warning_event = info_event

    def _make_io_worker(self, login_context: LoginContext) -> IoWorker:
        """
        Prepare a new *login_context* for the simulation, and return an I/O worker for it.

        The I/O worker reads the clients' sockets and serves simple commands without Twisted.

        This installs the simulation's deliberate bug, if any. It also installs :meth:`_check_gap`,
        which runs before the proxy disconnects subscribers that have missed messages.
        """
        feed: Any = login_context.pubsub_feed
        disconnect = feed._disconnect_subscribers  # noqa: SLF001
        checked_disconnect = partial(self._check_gap, login_context, disconnect)
        feed._disconnect_subscribers = checked_disconnect  # noqa: SLF001
        self._inject_bug(login_context)
        return IoWorker(login_context.port)

    def _check_gap(
        self, login_context: LoginContext, drop_subscribers: Callable[[str], None], reason: str
    ) -> None:
        """
        Check that the proxy cannot recover the Pub/Sub messages that it has missed.

        Raise InvariantViolation if a server that the proxy can use still has those messages.
        Otherwise call *drop_subscribers*, which disconnects the subscribers of *login_context*.
        """
        fetched_index = login_context.pubsub_feed.fetched_link  # An index in the replicated log.
        for connection in login_context.upstream.usable_connections():
            node = self._by_address[connection.server].port.node
            if not node or fetched_index is None:
                continue
            if node.back_end.message_log.complete_after <= fetched_index:
                message = f"{self.name} drops its subscribers, but {node.uid} has their messages"
                raise InvariantViolation(NO_INTERRUPTION, None, message)
        drop_subscribers(reason)
