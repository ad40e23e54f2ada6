"""A TLS connection between a server's client port and a test client, both in memory."""

import ssl
from typing import Any

from harness.certificates import CertificateAuthority
from harness.virtual.clients import FakeTransport
from harness.virtual.manual_server import ManualServer
from twisted.internet.task import Clock

from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.runtime.tls.certificate import ServerCertificate
from multipaxos.runtime.tls.connections import TlsConnections


class TlsClient:
    """A client whose bytes arrive instantly. Each transfer also runs the reactor's due calls."""

    def __init__(
        self,
        port: TlsConnections,
        clock: Clock,
        context: ssl.SSLContext,
        *,
        host: str = "localhost",
        session: ssl.SSLSession | None = None,
        transport: Any = None,
    ) -> None:
        """Connect to *port*, resuming *session* if given. :meth:`exchange` does the handshake."""
        self.transport: FakeTransport = transport or FakeTransport()
        self._clock = clock
        self._has_received_eof = False
        self._server: Any = port.buildProtocol(None)
        self._server.makeConnection(self.transport)
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname=host, session=session
        )

    def exchange(self, request: bytes = b"") -> bytes:
        """Send *request* and return the reply. Raise ssl.SSLError if either side refuses."""
        self._retry_until_done(self._tls.do_handshake)
        if request:
            self._tls.write(request)
        received = b""
        self._pump()
        while True:
            try:
                read = self._tls.read(2**20)
            except ssl.SSLWantReadError:
                read = b""
            else:
                self._has_received_eof = not read
            received += read
            if not (read or self._pump()):
                return received

    def disconnect(self) -> None:
        """Notify the server that the connection is lost."""
        self._server.connectionLost()

    @property
    def is_open(self) -> bool:
        """Whether the server has neither closed the socket nor sent a TLS close_notify."""
        return self.transport.is_open() and not self._has_received_eof

    @property
    def session(self) -> ssl.SSLSession | None:
        """The TLS session, which a later connection can resume."""
        return self._tls.session

    @property
    def certificate(self) -> dict[str, Any]:
        """The certificate that the server presented."""
        return self._tls.getpeercert() or {}

    def _retry_until_done(self, step: Any) -> None:
        while True:
            try:
                step()
            except ssl.SSLWantReadError:
                assert self._pump(), "an end says nothing more"
            else:
                return

    def _pump(self) -> int:
        """Transfer pending bytes in both directions, and return their number."""
        sent = self._outgoing.read()
        if sent:
            self._server.dataReceived(sent)
        self._clock.advance(0)
        return len(sent) + self._incoming.write(self.transport.take())


PLAINTEXT_REPLY = b"-ERR with TLS only\r\n"


class TlsPort:
    """A server's client port behind TLS. It records the certificate's warnings."""

    def __init__(self, files: TlsFiles, *, connections_max: int = 1000) -> None:
        """Listen with the certificate in *files*."""
        self.warnings: list[str] = []
        self.service = ManualServer(value_bytes_max=10_000_000, connections_max=connections_max)
        self.clock = self.service.clock
        self.certificate = ServerCertificate(files, warn=self.warnings.append)
        self.tls = TlsConnections(
            self.service.port, self.certificate, clock=self.clock, plaintext_reply=PLAINTEXT_REPLY
        )

    def connect(self, context: ssl.SSLContext, host: str = "localhost") -> TlsClient:
        """Return a client."""
        return TlsClient(self.tls, self.clock, context, host=host)


def tls_files_for(authority: CertificateAuthority, name: str = "server", **more: Any) -> TlsFiles:
    """Return the files of a server with the certificate *name*."""
    certificate, key = (authority.directory / f"{name}.{kind}" for kind in ("crt", "key"))
    return TlsFiles(certificate_file=certificate, key_file=key, **more)
