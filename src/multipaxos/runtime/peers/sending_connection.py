"""An outgoing connection to a peer, which sends messages in chunks."""

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, cast
from typing import Protocol as Interface

from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.runtime.loop.reactor import Reactor, TcpTransport, Timeout, is_drained, send
from multipaxos.runtime.peers.frames import header

IDLE_SECONDS_MAX = 60.0
"""The idle timeout of a connection."""
STALL_SECONDS_MAX = 10.0
"""A connection that makes no progress for this long is aborted."""
CHUNK_BYTES = 128 * 1024

_USER_TIMEOUT: int | None = getattr(socket, "TCP_USER_TIMEOUT", None)
"""Linux only. Other systems take minutes to give up on a broken connection."""


class Source(Interface):
    """Supplies the messages for a connection."""

    reactor: Reactor

    def take(self) -> list[bytes]:
        """Dequeue the next messages to send."""

    def seal(self, message: bytes) -> list[bytes]:
        """Seal *message*; during key rotation there may be several copies."""

    def lose(self, connection: Any, reason: str) -> None:
        """Handle the loss of *connection* and of its messages in transit."""


class SendingConnection(Protocol):
    """
    A send-only connection.

    State: *under_way*, the messages being sent; and the unsent part of the last one. This is a
    Twisted pull producer: the transport asks for a chunk when its buffer is empty. So it never
    holds more than two chunks, and a message is under way until the operating system has all of it.
    """

    def __init__(self, source: Source) -> None:
        """Create a connection for *source*, not yet connected."""
        self._source = source
        self.under_way: list[bytes] = []
        self._left = memoryview(b"")
        self._is_stalled = False
        self._time_out = Timeout()

    @property
    def tcp(self) -> TcpTransport:
        """The transport, typed as a TCP connection."""
        return cast("TcpTransport", self.transport)

    @override
    def connectionMade(self) -> None:
        """Start sending."""
        # On a one-way connection, Nagle's algorithm would make short messages wait for an ACK.
        self._set_option(socket.TCP_NODELAY, 1)
        if _USER_TIMEOUT is not None:
            self._set_option(_USER_TIMEOUT, int(1000 * STALL_SECONDS_MAX))
        self.tcp.registerProducer(self, False)  # noqa: FBT003 - a pull producer

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Notify the source."""
        self._time_out.cancel()
        stalled = f"for {STALL_SECONDS_MAX:g} seconds nothing more could be sent"
        self._source.lose(self, stalled if self._is_stalled else reason.getErrorMessage())

    def wake(self) -> None:
        """Send the queued messages, unless some are already under way."""
        if self.under_way:
            return
        # Straight into the socket: the reactor's next turn may come only after a long save.
        self._begin_next_messages(partial(send, self.tcp))
        self.resumeProducing()

    def resumeProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Write the next chunk: the transport's buffer is empty."""
        if self._left and is_drained(self.tcp):
            # One chunk in each turn would take a busy server minutes for a long message.
            with suppress(OSError):  # The transport will meet the error again.
                self._left = self._left[self.tcp.getHandle().send(self._left) :]
        if not self._left:
            self._begin_next_messages(self.tcp.write)
        if not self.under_way:
            self._time_out.set(self._source.reactor, IDLE_SECONDS_MAX, self.abort)
            return
        self.tcp.write(bytes(self._left[:CHUNK_BYTES]))
        self._left = self._left[CHUNK_BYTES:]
        self._time_out.set(self._source.reactor, STALL_SECONDS_MAX, self._stall)

    def stopProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Do nothing: :meth:`connectionLost` follows."""

    def abort(self) -> None:
        """Close now."""
        self._time_out.cancel()
        self.tcp.abortConnection()

    def _begin_next_messages(self, write: Callable[[bytes], object]) -> None:
        self.under_way = self._source.take()
        sealed = [each for message in self.under_way for each in self._source.seal(message)]
        for message in sealed[:-1]:
            write(header(message) + message)
        if sealed:
            last = sealed[-1]
            write(header(last))
            self._left = memoryview(last)

    def _set_option(self, option: int, value: int) -> None:
        with suppress(OSError):
            self.tcp.getHandle().setsockopt(socket.IPPROTO_TCP, option, value)

    def _stall(self) -> None:
        self._is_stalled = True
        self.abort()
