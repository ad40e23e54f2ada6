"""A real server in a simulated process, whose disk, clock, network and threads are simulated."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

from typing_extensions import override

from multipaxos.chain.links import Outcome, RequestID
from multipaxos.chain.messages import Envelope, IAmAt, WhereAreYou
from multipaxos.configuration.config import Config
from multipaxos.front_end.port.io_worker import IoWorker
from multipaxos.instruments.simulation.redis.connections import Pipe, Receiver
from multipaxos.instruments.simulation.redis.reactor import (
    ITERATION_DURATIONS_SECONDS,
    SimulatedReactor,
)
from multipaxos.instruments.simulation.redis.threads import SimulatedScriptThreads
from multipaxos.instruments.simulation.redis.transport import Transport
from multipaxos.instruments.simulation.servers.processes import ProcessParts
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.codec import decode_envelope, encode_envelope
from multipaxos.runtime.codec.notices import Subscribers
from multipaxos.runtime.driver import Driver, Observer
from multipaxos.runtime.monitoring.metrics import Metrics
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import DriverHost
from multipaxos.runtime.server import Server
from multipaxos.trace import Silence

SLOW_SCRIPT_FRACTIONS = (0.0, 0.05, 0.2, 0.2)
"""
The choices for the fraction of slow Lua scripts in a server process.

A script is slow if the server's event loop stops waiting for it and continues with other work.
"""
METRICS_PROBABILITY = 0.3
"""The fraction of server processes that collect metrics."""
ENCODING_PROBABILITY = 0.03
"""The fraction of messages between servers that are encoded and decoded, as on a real network."""
NO_DIRECTORY = Path("/nonexistent")
"""A server's data directory. It does not exist, because the server's disk is simulated."""


class SimulatedNode(Server):
    """The real server, as it runs in one simulated process."""

    def __init__(
        self,
        process: ProcessParts,
        config: Config,
        rng: Random,
        send_subscriber_counts: Callable[[Envelope], None],
    ) -> None:
        """
        Build the server of *process*, and choose its options at random with *rng*.

        *send_subscriber_counts* sends Pub/Sub subscriber counts to another server. These messages
        bypass the simulated network that carries the Paxos messages.
        """
        self._process = process
        self._rng = rng
        self._send_subscriber_counts = send_subscriber_counts
        server = process.server
        replica = process.replica
        self.gate = server.gate
        """Defers callbacks while the process is paused."""
        self.transports: dict[Transport, None] = {}
        """The open client connections of this server."""
        metrics = None
        if rng.random() < METRICS_PROBABILITY:
            metrics = Metrics(replica.machine)
        super().__init__(
            ServerOptions(
                config=replace(config, settings=replica.settings),
                uid=server.uid,
                directory=NO_DIRECTORY,
            ),
            replica=replica,
            storage=process.storage,
            observer=_CallReporter(process),
            metrics=metrics,
            certificate=None,
            clock=SimpleNamespace(seconds=server.clock.peek, stop=lambda: None),
            reactor=SimulatedReactor(server.clock, rng.choice(ITERATION_DURATIONS_SECONDS)),
            on_halt=lambda _reason: None,
            warn=lambda _warning: None,
        )
        self.port.io_worker = IoWorker(self.port)

    @override
    def _make_driver(self, host: DriverHost, _watching: Observer | None) -> Driver:
        """Return the driver, which saves, sends and sets timers for the protocol code."""
        # Disable the server's own handling of internal errors. In a simulation, an exception either
        # fails the whole run or is the simulator's way to kill this process.
        driver = self._process.make_driver(replace(host, on_exception=lambda: None))
        self._send = driver.messenger.send
        driver.messenger = self  # Route outgoing messages through ``send`` below.
        return driver

    @override
    def _make_script_threads(self) -> SimulatedScriptThreads:
        slow_fraction = self._rng.choice(SLOW_SCRIPT_FRACTIONS)
        self.threads = SimulatedScriptThreads(
            self.value_bytes_max, self.reactor, self._rng, slow_fraction
        )
        return self.threads

    # -- peers -------------------------------------------------------------------------------------

    def send(self, envelope: Envelope) -> None:
        """Send *envelope* to another server. Occasionally encode and decode it first."""
        if self._rng.random() < ENCODING_PROBABILITY:
            envelope = decode_envelope(encode_envelope(envelope))
        if type(envelope.message) is Subscribers:
            self._send_subscriber_counts(envelope)
        else:
            self._send(envelope)

    def record_peer_message(self, envelope: Envelope) -> None:
        """Record that the sender of *envelope* is alive, as the real network layer would."""
        # WhereAreYou asks for a server's position in the chain, and IAmAt reports it.
        is_status_message = isinstance(envelope.message, IAmAt | WhereAreYou | Subscribers)
        if is_status_message or envelope.sender not in self.last_heard:
            self._on_peer_status(envelope)
        self.last_heard[envelope.sender] = self.reactor.seconds()

    # -- clients -----------------------------------------------------------------------------------

    def build_protocol(self) -> Any:
        """Return the Twisted protocol that serves a new connection."""
        return self.port.buildProtocol(None)

    def on_transport_closed(self, transport: Transport) -> None:
        """Forget *transport*."""
        self.transports.pop(transport, None)


class _CallReporter(Silence):
    """Replaces a server's no-op tracer, and reports requests and outcomes to the simulator."""

    def __init__(self, process: ProcessParts) -> None:
        super().__init__()
        self._process = process
        self.sinks = (SimpleNamespace(close=lambda: None),)

    @override
    def called(self, request_id: RequestID, command: Command, at: float | None = None) -> None:
        self._process.on_call(request_id, command)

    @override
    def returned(self, request_id: RequestID, command: Command, outcome: Outcome) -> None:
        self._process.on_return(request_id, outcome)


@dataclass(eq=False)
class SimulatedClientPort:
    """The client port of one server, which lasts through the server's restarts."""

    name: str
    address: tuple[str, int]
    node: SimulatedNode | None = None
    """The running server; None while it is down."""
    is_listening: bool = False

    def accept(self, to_client: Pipe) -> Receiver | None:
        """Return the server's end of a new connection; None while it is not listening."""
        if self.node is None or not self.is_listening:
            return None
        transport = Transport(self.node, to_client)
        self.node.transports[transport] = None
        return transport

    def close(self) -> None:
        """Close all connections, as the system does for a process that has ended."""
        node = self.node
        self.node = None
        if node is not None:
            node.internal_errors.stop()
            for transport in node.transports:
                transport.to_client.close()
