"""The TCP port for peers, which receives the messages that are not sent as datagrams."""

from typing import Any, cast

from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.loop.reactor import Reactor, TcpTransport, Timeout
from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.peers.arrivals import Arrivals, Arrived, Refusal
from multipaxos.runtime.peers.frames import (
    CONFIRMATION,
    DATAGRAM_BYTES_MAX,
    FRAME_BYTES_MAX,
    FrameReader,
)
from multipaxos.runtime.peers.resolver import SocketAddress

CONNECTIONS_MAX = 64
"""The limit on connections: two for each of eight peers, plus stale ones from crashed servers."""
STRANGERS_MAX = 8
"""
The limit on connections from unknown hosts. Such a host may be a member that was added without this
server's knowledge.
"""
SILENCE_SECONDS_MAX = 300.0
"""The idle timeout of a connection."""
CONFIRM_SECONDS = 0.5
"""The shortest interval between two confirmations on a connection."""

READ_BYTES = 2 * 2**20
"""How much of a long message is read at a time. Twisted's default of 64 KiB is too slow."""


class StreamPort(Factory):
    """
    Accepts connections on which peers send to this server.

    The number of connections is limited, because each one may buffer a partial message. Unknown
    hosts may open only a few connections, and may send only short messages.
    """

    noisy = False

    def __init__(self, arrivals: Arrivals) -> None:
        """Pass incoming messages to *arrivals*."""
        self.arrivals = arrivals
        self.connections: set[StreamConnection] = set()
        self.listening: Any = None
        """Twisted's listening port, while it is open."""
        self._reactor: Reactor | None = None

    def listen(self, reactor: Reactor, own: SocketAddress) -> None:
        """Start listening on the address *own*. Raises OSError or CannotListenError on failure."""
        host, port = own
        self._reactor = reactor
        self.listening = reactor.listenTCP(port, self, interface=host)

    def close(self) -> None:
        """Stop listening, and close all connections."""
        port, self.listening = self.listening, None
        if port is not None:
            port.stopListening()
        for connection in tuple(self.connections):
            connection.abort()

    @override
    def buildProtocol(self, addr: Any) -> Protocol | None:
        """Return a connection for *addr*, or None to refuse it."""
        source = (addr.host, addr.port)
        strangers = sum(connection.is_stranger for connection in self.connections)
        if strangers >= STRANGERS_MAX and not self.arrivals.address_book.is_known_host(addr.host):
            reason = "a connection from an address that no other server of this cluster has"
            self.arrivals.refuse(Refusal.WRONG_ADDRESS, reason, source)
            return None
        if len(self.connections) >= CONNECTIONS_MAX:
            reason = f"more than {CONNECTIONS_MAX} connections"
            self.arrivals.refuse(Refusal.CROWDED, reason, source)
            return None
        assert self._reactor is not None, "connections arrive only while listening"
        return StreamConnection(self, source, self._reactor)


class StreamConnection(Protocol):
    """One connection from a peer."""

    def __init__(self, port: StreamPort, source: SocketAddress, reactor: Reactor) -> None:
        """Create a connection from *source* to *port*, not yet connected."""
        self._stream_port = port
        self._source = source
        self._reactor = reactor
        self._reader = FrameReader()
        self._time_out = Timeout()
        self._heard_at = reactor.seconds()
        self._confirm_at = self._heard_at

    @property
    def is_stranger(self) -> bool:
        """Whether the connection comes from a host that belongs to no known server."""
        return not self._stream_port.arrivals.address_book.is_known_host(self._source[0])

    @override
    def connectionMade(self) -> None:
        """Register the connection."""
        self._stream_port.connections.add(self)
        self._close_if_silent()

    @override
    def dataReceived(self, data: bytes) -> None:
        """Buffer *data* and deliver the complete messages."""
        self._heard_at = self._reactor.seconds()
        self._reader.feed(data)
        arrivals = self._stream_port.arrivals
        size = self._reader.announced_bytes
        if DATAGRAM_BYTES_MAX < size <= FRAME_BYTES_MAX and not self.is_stranger:
            arrivals.long_messages.note(size)
            cast("Any", self.transport).bufferSize = READ_BYTES
        arrived: list[Arrived] = []
        try:
            while (message := self._reader.next_message()) is not None:
                arrived.append((message, self._source))
        except MalformedDatagramError as error:
            arrivals.receive(arrived, by_stream=True)
            arrivals.refuse(Refusal.MALFORMED, f"malformed datagram: {error}", self._source)
            self.abort()
        else:
            if arrived and self._heard_at >= self._confirm_at and not self.is_stranger:
                self._confirm_at = self._heard_at + CONFIRM_SECONDS
                cast("TcpTransport", self.transport).write(CONFIRMATION)
            arrivals.receive(arrived, by_stream=True)
            if self._reader.buffered_bytes > DATAGRAM_BYTES_MAX and self.is_stranger:
                reason = "a long message from an address that no other server of this cluster has"
                arrivals.refuse(Refusal.WRONG_ADDRESS, reason, self._source)
                self.abort()

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Unregister the connection, discarding any partial message."""
        self._time_out.cancel()
        self._stream_port.connections.discard(self)

    def _close_if_silent(self) -> None:
        # A new timer for each message would cost too much.
        seconds_left = self._heard_at + SILENCE_SECONDS_MAX - self._reactor.seconds()
        if seconds_left > 0:
            self._time_out.set(self._reactor, seconds_left, self._close_if_silent)
        else:
            self.abort()

    def abort(self) -> None:
        """Close now."""
        self._time_out.cancel()
        cast("TcpTransport", self.transport).abortConnection()
