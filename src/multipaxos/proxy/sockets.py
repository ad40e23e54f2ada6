"""
The sockets from our Redis proxy to the cluster's servers, with or without TLS.

They share their TLS code with the client library, so the proxy trusts the same CAs as that library.
"""

import ssl
from contextlib import suppress
from typing import Any

from twisted.internet.protocol import ClientCreator, Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.client.transport.tls import TlsConnector
from multipaxos.client.transport.tls_errors import describe_tls_error
from multipaxos.configuration.address import Address
from multipaxos.loop.reactor import Timeout, send
from multipaxos.proxy.server_connection import Receiver
from multipaxos.runtime.peers.resolver import Resolver, SocketAddress

CONNECT_SECONDS = 2
LOOK_UP_POLL_SECONDS = 0.02
"""How often a socket checks whether the first DNS lookup of its server has finished."""
READ_BYTES = 64 * 1024


class TcpSocket(Protocol):
    """A TCP connection to a server."""

    def __init__(
        self, reactor: Any, resolver: Resolver, server: Address, receiver: Receiver
    ) -> None:
        """Start to connect to *server*. Incoming data and disconnects go to *receiver*."""
        self._reactor = reactor
        self._resolver = resolver
        self._server = server
        self._receiver = receiver
        self._tcp: Any = None
        self._connecting: Any = None
        self._connect_timer = Timeout()
        self._pending_writes: list[bytes] | None = []
        """
        The data that was passed to :meth:`send` before the connection was established; None once it
        is established.
        """
        self._connect_timer.set(reactor, 0, self._connect)

    def send(self, data: bytes) -> None:
        """Send *data*, as soon as that is possible."""
        if self._pending_writes is None:
            self._write(data)
        else:
            self._pending_writes.append(data)

    def close(self) -> None:
        """Close the connection at once, or cancel the attempt to connect."""
        self._connect_timer.cancel()
        if self._tcp is not None:
            self._tcp.abortConnection()
        elif self._connecting is not None:
            self._connecting.cancel()

    @override
    def connectionMade(self) -> None:
        self._tcp = self.transport
        with suppress(OSError):  # macOS refuses options once the server has reset the connection.
            self._tcp.setTcpNoDelay(True)
        self._establish()

    @override
    def dataReceived(self, data: bytes) -> None:
        self._receiver.receive(data)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._receiver.receive_close()

    def _establish(self) -> None:
        pending_writes = self._pending_writes or []
        self._pending_writes = None
        self._write(b"".join(pending_writes))

    def _write(self, data: bytes) -> None:
        send(self._tcp, data)

    def _connect(self) -> None:
        if addresses := self._resolver.resolved[self._server]:
            creator: Any = ClientCreator(self._reactor, lambda: self)  # type: ignore[no-untyped-call]
            self._connecting = creator.connectTCP(*addresses[0], timeout=CONNECT_SECONDS)
            self._connecting.addErrback(self._on_connect_failed, addresses[0])
        elif self._resolver.has_failed(self._server):
            self._resolver.refresh_soon()
            self._receiver.receive_close(self._resolver.why_unresolved(self._server))
        else:
            self._connect_timer.set(self._reactor, LOOK_UP_POLL_SECONDS, self._connect)

    def _on_connect_failed(self, why: Failure, address: SocketAddress) -> None:
        self._resolver.deprioritize(self._server, address)
        reason = why.getErrorMessage().partition(":")[0].rstrip(".")
        self._reactor.callLater(0, self._receiver.receive_close, reason)


class TlsSocket(TcpSocket):
    """A connection to a server that is encrypted with TLS."""

    def __init__(
        self,
        context: TlsConnector,
        reactor: Any,
        resolver: Resolver,
        server: Address,
        receiver: Receiver,
    ) -> None:
        """Start to connect, and verify the server's certificate with the TLS *context*."""
        self._context = context
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.ssl_context().wrap_bio(
            self._incoming, self._outgoing, server_hostname=server.host
        )
        super().__init__(reactor, resolver, server, receiver)

    @override
    def dataReceived(self, data: bytes) -> None:
        self._incoming.write(data)
        try:
            with suppress(ssl.SSLWantReadError):
                if self._pending_writes is not None:
                    self._tls.do_handshake()
                    if why := self._context.rejection_reason(self._tls):
                        self._receiver.receive_close(why)
                        return
                    super()._establish()
                while plaintext := self._tls.read(READ_BYTES):
                    self._receiver.receive(plaintext)
                self._receiver.receive_close()
        except ssl.SSLError as error:
            self._receiver.receive_close(describe_tls_error(error) or f"TLS fails: {error}")
        if self._outgoing.pending:
            super()._write(self._outgoing.read())

    @override
    def _establish(self) -> None:
        self.dataReceived(b"")  # Starts the TLS handshake.

    @override
    def _write(self, data: bytes) -> None:
        self._tls.write(data)
        super()._write(self._outgoing.read())
