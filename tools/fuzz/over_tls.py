"""The clients of the route "tls". They talk to a server through real TLS, in memory."""

from pathlib import Path
from typing import Any

from harness.certificates import CertificateAuthority
from harness.virtual.cluster import Cluster
from harness.virtual.tls import PLAINTEXT_REPLY, TlsClient, tls_files_for

from multipaxos.client.transport.tls import load_ssl_context
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.runtime.tls.certificate import ServerCertificate
from multipaxos.runtime.tls.connections import TlsConnections


class Certificates:
    """What both ends need for TLS."""

    def __init__(self, directory: Path) -> None:
        """Make a CA and a certificate in *directory*."""
        authority = CertificateAuthority(directory)
        authority.issue("server")
        self.server_certificate = ServerCertificate(tls_files_for(authority), warn=lambda _: None)
        self.client_context = load_ssl_context(TlsFiles(ca_file=authority.file))


class EncryptedClient:
    """Stands in for both a plain client and its transport, and shows what was decrypted."""

    def __init__(self, cluster: Cluster, uid: str, certificates: Certificates) -> None:
        """Connect to the server *uid*."""
        port, clock = cluster.servers[uid].port, cluster.reactor
        tls = TlsConnections(
            port, certificates.server_certificate, clock=clock, plaintext_reply=PLAINTEXT_REPLY
        )
        others, self._client = (
            {*port.connections},
            TlsClient(tls, clock, certificates.client_context),
        )
        self._unread = self._client.exchange()
        self.connection: Any = next(
            connection for connection in port.connections if connection not in others
        )
        self.transport = self

    @property
    def written(self) -> bytes:
        """What the server has sent since the last :meth:`take`."""
        self.send_bytes(b"")
        return self._unread

    def take(self) -> bytes:
        """Return what the server has sent since the last time."""
        written, self._unread = self.written, b""
        return written

    def is_open(self) -> bool:
        """Tell whether the server has not begun to close the connection."""
        return self._client.is_open

    def send_bytes(self, content: bytes) -> None:
        """Encrypt and send *content*."""
        self._unread += self._client.exchange(content)

    def disconnect(self) -> None:
        """Close the socket without a word."""
        self._client.disconnect()
