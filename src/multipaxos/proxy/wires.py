"""
The proxy's real sockets to the servers, with or without TLS.

They share their TLS code with the client library, so the proxy trusts the same CAs as that library.
"""

import ssl
from contextlib import suppress
from typing import Any

from twisted.internet.protocol import ClientCreator, Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.client.tls import Context
from multipaxos.client.tls_errors import why_refused
from multipaxos.configuration.address import Address
from multipaxos.loop.reactor import Timeout, send
from multipaxos.proxy.server_connection import Receiver
from multipaxos.runtime.peers.resolver import Resolver, SocketAddress

CONNECT_SECONDS = 2
LOOK_UP_POLL_SECONDS = 0.02
"""How often a wire checks whether the first lookup of its server's name has ended."""
READ_BYTES = 64 * 1024


class TcpWire(Protocol):
    """A TCP connection to a server."""

    def __init__(
        self, reactor: Any, resolver: Resolver, server: Address, receiver: Receiver
    ) -> None:
        """Start to connect to *server*. Incoming data and disconnects go to *receiver*."""
        self._reactor, self._resolver = reactor, resolver
        self._server, self._receiver = server, receiver
        self._tcp: Any = None
        self._connecting: Any = None
        self._later = Timeout()
        self._early: list[bytes] | None = []
        """
        The data that was passed to :meth:`send` before the connection was established; None once it
        is established.
        """
        self._later.set(reactor, 0, self._connect)

    def send(self, data: bytes) -> None:
        """Send *data*, as soon as that is possible."""
        if self._early is None:
            self._write(data)
        else:
            self._early.append(data)

    def close(self) -> None:
        """Close the connection at once, or cancel the attempt to connect."""
        self._later.cancel()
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
        early, self._early = self._early or [], None
        self._write(b"".join(early))

    def _write(self, data: bytes) -> None:
        send(self._tcp, data)

    def _connect(self) -> None:
        if known := self._resolver.known[self._server]:
            creator: Any = ClientCreator(self._reactor, lambda: self)  # type: ignore[no-untyped-call]
            self._connecting = creator.connectTCP(*known[0], timeout=CONNECT_SECONDS)
            self._connecting.addErrback(self._not_connected, known[0])
        elif self._resolver.has_failed(self._server):
            self._resolver.doubt()
            self._receiver.receive_close(self._resolver.trouble(self._server))
        else:
            self._later.set(self._reactor, LOOK_UP_POLL_SECONDS, self._connect)

    def _not_connected(self, why: Failure, tried: SocketAddress) -> None:
        self._resolver.pass_over(self._server, tried)
        reason = why.getErrorMessage().partition(":")[0].rstrip(".")
        self._reactor.callLater(0, self._receiver.receive_close, reason)


class TlsWire(TcpWire):
    """A connection to a server that is encrypted with TLS."""

    def __init__(
        self,
        context: Context,
        reactor: Any,
        resolver: Resolver,
        server: Address,
        receiver: Receiver,
    ) -> None:
        """Start to connect, and verify the server's certificate with the TLS *context*."""
        self._context = context
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.current().wrap_bio(
            self._incoming, self._outgoing, server_hostname=server.host
        )
        super().__init__(reactor, resolver, server, receiver)

    @override
    def dataReceived(self, data: bytes) -> None:
        self._incoming.write(data)
        try:
            with suppress(ssl.SSLWantReadError):
                if self._early is not None:
                    self._tls.do_handshake()
                    if why := self._context.why_unwanted(self._tls):
                        self._receiver.receive_close(why)
                        return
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
