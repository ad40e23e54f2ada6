"""The TCP port for peers, which receives the messages that are not sent as datagrams."""

import socket
from contextlib import suppress
from typing import Any, cast

from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.loop.reactor import Reactor, TcpTransport, Timeout
from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.peers.frames import (
    ACK_BYTE,
    DATAGRAM_BYTES_MAX,
    FRAME_BYTES_MAX,
    FrameReader,
)
from multipaxos.runtime.peers.receiving import DropReason, IncomingMessage, MessageReceiver
from multipaxos.runtime.peers.resolver import SocketAddress

CONNECTIONS_MAX = 64
"""The limit on connections: two for each of eight peers, plus stale ones from crashed servers."""
UNKNOWN_HOST_CONNECTIONS_MAX = 8
"""
The limit on connections from unknown hosts. Such a host may be a member that was added without this
server's knowledge.
"""
SILENCE_SECONDS_MAX = 300.0
"""The idle timeout of a connection."""
ACK_INTERVAL_SECONDS = 0.5
"""The minimum interval between two ACK bytes, which show the sender that its messages arrive."""

SEGMENT_BYTES_MAX = 1220
"""
The largest TCP segment that an MTU of 1280 carries, after the IPv6 and TCP headers.

Many tunnels drop larger packets without telling the sender. Linux can probe for a size that passes,
but begins later than a sender gives up its connection.
"""

READ_BYTES = 2 * 2**20
"""How much of a large message is read at a time. Twisted's default of 64 KiB is too slow."""

_MAXSEG: int | None = getattr(socket, "TCP_MAXSEG", None)


class StreamPort(Factory):
    """
    Accepts connections on which peers send to this server.

    The number of connections is limited, because each one may buffer a partial message. Unknown
    hosts may open only a few connections, and may send only small messages.
    """

    noisy = False

    def __init__(self, message_receiver: MessageReceiver) -> None:
        self.message_receiver = message_receiver
        self.connections: set[StreamConnection] = set()
        self.listener: Any = None
        """Twisted's listening port, while it is open."""
        self._reactor: Reactor | None = None

    def listen(self, reactor: Reactor, local_address: SocketAddress) -> None:
        """Start listening on *local_address*, or raise OSError or CannotListenError."""
        host, port = local_address
        self._reactor = reactor
        self.listener = reactor.listenTCP(port, self, interface=host)
        # Accepted connections inherit the limit, and announce it to the sender.
        if _MAXSEG is not None:
            with suppress(OSError):  # Not every system permits this on a listening socket.
                self.listener.socket.setsockopt(socket.IPPROTO_TCP, _MAXSEG, SEGMENT_BYTES_MAX)

    def close(self) -> None:
        """Stop listening, and close all connections."""
        port = self.listener
        self.listener = None
        if port is not None:
            port.stopListening()
        for connection in tuple(self.connections):
            connection.abort()

    @override
    def buildProtocol(self, addr: Any) -> Protocol | None:
        """Return a connection for *addr*, or None to refuse it."""
        source = (addr.host, addr.port)
        unknown_count = sum(connection.is_unknown_host for connection in self.connections)
        if (
            unknown_count >= UNKNOWN_HOST_CONNECTIONS_MAX
            and not self.message_receiver.address_book.is_known_host(addr.host)
        ):
            reason = "a connection from an address that no other server of this cluster has"
            self.message_receiver.report_drop(DropReason.WRONG_ADDRESS, reason, source)
            return None
        if len(self.connections) >= CONNECTIONS_MAX:
            reason = f"more than {CONNECTIONS_MAX} connections"
            self.message_receiver.report_drop(DropReason.TOO_MANY_CONNECTIONS, reason, source)
            return None
        assert self._reactor is not None, "connections arrive only while listening"
        return StreamConnection(self, source, self._reactor)


class StreamConnection(Protocol):
    """One connection from a peer."""

    def __init__(self, port: StreamPort, source: SocketAddress, reactor: Reactor) -> None:
        self._stream_port = port
        self._source = source
        self._reactor = reactor
        self._reader = FrameReader()
        self._idle_timer = Timeout()
        self._last_received_at = reactor.seconds()
        self._next_ack_at = self._last_received_at

    @property
    def is_unknown_host(self) -> bool:
        """Whether the connection comes from a host that belongs to no known server."""
        return not self._stream_port.message_receiver.address_book.is_known_host(self._source[0])

    @override
    def connectionMade(self) -> None:
        """Register the connection."""
        self._stream_port.connections.add(self)
        self._close_if_idle()

    @override
    def dataReceived(self, data: bytes) -> None:
        """Buffer *data* and deliver the complete messages."""
        self._last_received_at = self._reactor.seconds()
        self._reader.feed(data)
        message_receiver = self._stream_port.message_receiver
        size = self._reader.announced_bytes  # From the length prefix of the next message.
        if DATAGRAM_BYTES_MAX < size <= FRAME_BYTES_MAX and not self.is_unknown_host:
            message_receiver.large_messages.record_in_transit(size)
            cast("Any", self.transport).bufferSize = READ_BYTES
        messages: list[IncomingMessage] = []
        try:
            while (message := self._reader.next_message()) is not None:
                messages.append((message, self._source))
        except MalformedDatagramError as error:
            message_receiver.receive(messages, via_tcp=True)
            message_receiver.report_drop(
                DropReason.MALFORMED, f"malformed datagram: {error}", self._source
            )
            self.abort()
        else:
            is_ack_due = self._last_received_at >= self._next_ack_at
            if messages and is_ack_due and not self.is_unknown_host:
                self._next_ack_at = self._last_received_at + ACK_INTERVAL_SECONDS
                cast("TcpTransport", self.transport).write(ACK_BYTE)
            message_receiver.receive(messages, via_tcp=True)
            if self._reader.buffered_bytes > DATAGRAM_BYTES_MAX and self.is_unknown_host:
                reason = "a large message from an address that no other server of this cluster has"
                message_receiver.report_drop(DropReason.WRONG_ADDRESS, reason, self._source)
                self.abort()

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Unregister the connection, discarding any partial message."""
        self._idle_timer.cancel()
        self._stream_port.connections.discard(self)

    def _close_if_idle(self) -> None:
        # A new timer for each message would cost too much.
        seconds_left = self._last_received_at + SILENCE_SECONDS_MAX - self._reactor.seconds()
        if seconds_left > 0:
            self._idle_timer.set(self._reactor, seconds_left, self._close_if_idle)
        else:
            self.abort()

    def abort(self) -> None:
        """Close now."""
        self._idle_timer.cancel()
        cast("TcpTransport", self.transport).abortConnection()
