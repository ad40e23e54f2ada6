"""
The proxy's real sockets to the servers, with or without TLS.

They share their TLS code with the client library, so the proxy trusts the same CAs as that library.
"""

import ssl
from contextlib import suppress
from typing import Any

from twisted.internet.endpoints import HostnameEndpoint, connectProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.client.servers import Endpoint
from multipaxos.client.tls import RenewedContext
from multipaxos.client.tls_errors import why_refused
from multipaxos.loop.reactor import send
from multipaxos.proxy.server_connection import Receiver

CONNECT_SECONDS = 2
READ_BYTES = 64 * 1024


class TcpWire(Protocol):
    """A TCP connection to a server."""

    def __init__(self, reactor: Any, server: Endpoint, receiver: Receiver) -> None:
        """Start to connect to *server*. Incoming data and disconnects go to *receiver*."""
        self._receiver = receiver
        self._tcp: Any = None
        self._early: list[bytes] | None = []
        """
        The data that was passed to :meth:`send` before the connection was established; None once it
        is established.
        """
        endpoint = HostnameEndpoint(reactor, *server, timeout=CONNECT_SECONDS)
        self._connecting = connectProtocol(endpoint, self)  # type: ignore[no-untyped-call]
        self._connecting.addErrback(lambda why: reactor.callLater(0, self._not_connected, why))

    def send(self, data: bytes) -> None:
        """Send *data*, as soon as that is possible."""
        if self._early is None:
            self._write(data)
        else:
            self._early.append(data)

    def close(self) -> None:
        """Close the connection at once, or cancel the attempt to connect."""
        if self._tcp is None:
            self._connecting.cancel()
        else:
            self._tcp.abortConnection()

    @override
    def connectionMade(self) -> None:
        self._tcp = self.transport
        self._tcp.setTcpNoDelay(True)
        self._establish()

    @override
    def dataReceived(self, data: bytes) -> None:
        self._receiver.receive(data)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._receiver.receive_close()

    def _establish(self) -> None:
        early, self._early = self._early or [], None
        self._write(b"".join(early))

    def _write(self, data: bytes) -> None:
        send(self._tcp, data)

    def _not_connected(self, why: Failure) -> None:
        self._receiver.receive_close(why.getErrorMessage().partition(":")[0].rstrip("."))


class TlsWire(TcpWire):
    """A connection to a server that is encrypted with TLS."""

    def __init__(
        self, context: RenewedContext, reactor: Any, server: Endpoint, receiver: Receiver
    ) -> None:
        """Start to connect, and verify the server's certificate with the TLS *context*."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.current().wrap_bio(
            self._incoming, self._outgoing, server_hostname=server[0]
        )
        super().__init__(reactor, server, receiver)

    @override
    def dataReceived(self, data: bytes) -> None:
        self._incoming.write(data)
        try:
            with suppress(ssl.SSLWantReadError):
                if self._early is not None:
                    self._tls.do_handshake()
                    super()._establish()
                while plain := self._tls.read(READ_BYTES):
                    self._receiver.receive(plain)
                self._receiver.receive_close()
        except ssl.SSLError as error:
            self._receiver.receive_close(why_refused(error) or f"TLS fails: {error}")
        if self._outgoing.pending:
            super()._write(self._outgoing.read())

    @override
    def _establish(self) -> None:
        self.dataReceived(b"")

    @override
    def _write(self, data: bytes) -> None:
        self._tls.write(data)
        super()._write(self._outgoing.read())
