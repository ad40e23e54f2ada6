"""The monitor of a server: serves its metrics and its health over HTTP."""

from collections.abc import Callable
from typing import Any, TypeAlias

from prometheus_client import ProcessCollector

from multipaxos.configuration.address import Address
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.monitoring.http_port import WITHOUT_TLS, HttpPort
from multipaxos.runtime.monitoring.metrics import Metrics
from multipaxos.runtime.monitoring.observers import Observers
from multipaxos.runtime.monitoring.readings import Readings
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.port.port import ClientPort
from multipaxos.trace import TraceObserver

Serve: TypeAlias = Callable[[Address, Any, bytes], Any]
"""Serves a factory at an address. A client that lacks TLS where it is required gets the bytes."""


class Monitor:
    """
    Measures one server, and serves the results at an *address*.

    State: the *metrics*; the server, once it listens; and why it halted, if it did.
    """

    def __init__(
        self, address: Address, *, seconds: Callable[[], float], machine: StateMachine
    ) -> None:
        """Measure from now on, by the clock *seconds*; nothing listens before :meth:`listen`."""
        self.address = address
        self.metrics = Metrics(seconds=seconds, machine=machine)
        self._server: Node | None = None
        self._halted_because = "it was stopped"
        self._http: HttpPort | None = None
        self._tcp: Any = None

    def watching(self, trace: TraceObserver) -> Observers:
        """Return the observer of the driver, including *trace*."""
        traces = (trace,) if trace.sinks else ()
        return Observers(*traces, self.metrics, self)

    def listen(self, server: Node, serve: Serve, port: ClientPort) -> None:
        """Start serving the metrics of *server* and its *port*; NotStartedError if that fails."""
        self._server = server
        readings = Readings(server, port, is_ready=lambda: self.why_not_ready() is None)
        self.metrics.registry.register(readings)
        ProcessCollector(registry=self.metrics.registry)
        self._http = HttpPort(self, reactor=server.reactor)
        self._tcp = serve(self.address, self._http, WITHOUT_TLS)

    def close(self) -> None:
        """Stop listening."""
        if self._tcp is not None:
            self._tcp.stopListening()
        if self._http is not None:
            self._http.close()

    # -- what it sees of the driver ----------------------------------------------------------------

    def halted(self, reason: str) -> None:
        """Keep the *reason*."""
        self._halted_because = reason

    # -- what the port asks ------------------------------------------------------------------------

    @property
    def title(self) -> str:
        """Which server this is."""
        server = self._asked()
        return f"server {server.uid} of cluster {server.cluster}"

    def render(self, accept: str) -> tuple[bytes, str]:
        """Return the metrics and their content type."""
        return self.metrics.render(accept)

    def why_not_healthy(self) -> str | None:
        """Return why the server has stopped serving; None if it still serves."""
        return self._halted_because if self._asked().driver.halted else None

    def why_not_ready(self) -> str | None:
        """Return in words what the server waits for; None if it can decide with the others."""
        server = self._asked()
        return self.why_not_healthy() or server.why_not_ready()

    def _asked(self) -> Node:
        assert self._server is not None, "no request arrives before listening"
        return self._server
