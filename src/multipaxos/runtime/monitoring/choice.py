"""
Whether and how a server is monitored.

Most servers are not, and pay neither for measuring nor for the imports.
"""

from collections.abc import Callable, Collection
from typing import Any, ClassVar, TypeAlias

from multipaxos.chain.links import Outcome
from multipaxos.configuration.address import Address
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.monitoring.observers import Observers
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.port.context import CallObserver
from multipaxos.trace import TraceObserver

Serve: TypeAlias = Callable[[Address, Any, bytes], Any]
"""Serves a factory at an address. A client that lacks TLS where it is required gets the bytes."""


class Unmonitored:
    """The monitor of an unmonitored server: it opens no port and measures nothing."""

    is_watching: ClassVar = False
    """Whether protocol events are counted."""

    call_observer: CallObserver | None = None
    """What measures the clients' requests."""

    def watching(self, trace: TraceObserver) -> TraceObserver | Observers | None:
        """Return the observer of the driver, including *trace*, or None."""
        return trace if trace.sinks else None

    def note_save(self, seconds: float) -> None:
        """Measure a save that took so many *seconds*."""

    def served(self, commands: Collection[Command], kind: type[Outcome], seconds: float) -> None:
        """Count an I/O worker's batch of *commands*, which ended in this *kind* of outcome."""

    def listen(self, server: Node, serve: Serve, connections: Callable[[], int]) -> None:
        """Start serving the metrics of *server*; NotStartedError if that fails."""

    def close(self) -> None:
        """Stop listening."""
