"""
Whether and how a server is monitored.

Most servers are not, and pay neither for measuring nor for the imports.
"""

from typing import TYPE_CHECKING, ClassVar

from multipaxos.runtime.observing import Observers
from multipaxos.runtime.ports import Storage
from multipaxos.trace import TraceObserver

if TYPE_CHECKING:
    from multipaxos.runtime.server import Server


class Unmonitored:
    """The monitor of an unmonitored server: it opens no port and measures nothing."""

    is_watching: ClassVar = False
    """Whether protocol events are counted."""

    def watching(self, trace: TraceObserver) -> TraceObserver | Observers | None:
        """Return the observer of the driver and the client port, including *trace*, or None."""
        return trace if trace.sinks else None

    def timed(self, storage: Storage) -> Storage:
        """Return *storage*, with its saves measured."""
        return storage

    def listen(self, server: "Server") -> None:
        """Start serving the metrics of *server*; NotStartedError if that fails."""

    def close(self) -> None:
        """Stop listening."""
