"""TCP connections in virtual time. They keep the order and lose nothing, until one end closes."""

from dataclasses import dataclass
from functools import partial
from typing import Protocol

from multipaxos.instruments.simulation.clock import VirtualTime

LATENCIES_SECONDS = (0.0001, 0.0001, 0.0001, 0.001, 0.003)
"""The choices for the one-way latency of a connection, in seconds."""


class Receiver(Protocol):
    """One end of a connection."""

    def receive(self, data: bytes) -> None:
        """Handle *data* from the other end."""

    def receive_close(self) -> None:
        """Handle the other end closing the connection, or crashing."""


@dataclass(eq=False)
class Pipe:
    """One direction of a connection, which delivers to *receiver* after *latency_seconds*."""

    time: VirtualTime
    latency_seconds: float
    receiver: Receiver
    is_slow: bool = False
    """Whether the receiver reads so slowly that the sender's buffer fills."""
    is_closed: bool = False

    def send(self, data: bytes) -> None:
        """Send *data*, unless the pipe is closed."""
        if data and not self.is_closed:
            self.time.call_later(self.latency_seconds, partial(self.receiver.receive, data))

    def close(self) -> None:
        """Close the pipe. The receiver learns of this after it gets the data already sent."""
        if not self.is_closed:
            self.is_closed = True
            self.time.call_later(self.latency_seconds, self.receiver.receive_close)


class Endpoint(Protocol):
    """A server, or our Redis proxy in front of the servers, as its clients see it."""

    @property
    def name(self) -> str:
        """The name of the server or proxy, as reports show it."""

    def accept(self, to_client: Pipe) -> Receiver | None:
        """Accept a connection, and return the receiver of its requests; None if not listening."""
