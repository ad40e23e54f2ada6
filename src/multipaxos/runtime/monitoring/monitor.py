"""The monitor of a server: serves its metrics and its health over HTTP."""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, ClassVar

from prometheus_client import ProcessCollector
from typing_extensions import override

from multipaxos.chain.links import Outcome
from multipaxos.configuration.address import Address
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.runtime.monitoring.choice import Unmonitored
from multipaxos.runtime.monitoring.http_port import WITHOUT_TLS, HttpPort
from multipaxos.runtime.monitoring.metrics import Metrics
from multipaxos.runtime.monitoring.observers import Observers
from multipaxos.runtime.monitoring.readings import Readings
from multipaxos.trace import TraceObserver

if TYPE_CHECKING:
    from multipaxos.runtime.server import Server


class Monitor(Unmonitored):
    """
    Measures one server, and serves the results at an *address*.

    State: the *metrics*; the server, once it listens; and why it halted, if it did.
    """

    is_watching: ClassVar = True

    def __init__(
        self, address: Address, *, seconds: Callable[[], float], machine: StateMachine
    ) -> None:
        """Measure from now on, by the clock *seconds*; nothing listens before :meth:`listen`."""
        self.address = address
        self.metrics = self.call_observer = Metrics(seconds=seconds, machine=machine)
        self._server: Server | None = None
        self._halted_because = "it was stopped"
        self._http: HttpPort | None = None
        self._tcp: Any = None

    @override
    def watching(self, trace: TraceObserver) -> Observers:
        traces = (trace,) if trace.sinks else ()
        return Observers(*traces, self.metrics, self)

    @override
    def note_save(self, seconds: float) -> None:
        self.metrics.save_seconds.observe(seconds)

    @override
    def served(self, commands: Collection[Command], kind: type[Outcome], seconds: float) -> None:
        self.metrics.served(commands, kind, seconds)

    @override
    def listen(self, server: "Server") -> None:
        self._server = server
        readings = Readings(server, is_ready=lambda: self.why_not_ready() is None)
        self.metrics.registry.register(readings)
        ProcessCollector(registry=self.metrics.registry)
        self._http = HttpPort(self, reactor=server.reactor)
        port: Any = self._http
        if server.options.is_https:
            # Health checkers can rarely present a certificate.
            port = server.encrypted(port, WITHOUT_TLS, is_for_anybody=True)
        self._tcp = server.listen_tcp(self.address, port)

    @override
    def close(self) -> None:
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

    def _asked(self) -> "Server":
        assert self._server is not None, "no request arrives before listening"
        return self._server
