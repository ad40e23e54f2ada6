"""The fuzzer's TLS clients. They use real TLS over in-memory connections."""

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
    """Replaces both a plaintext test client and its transport, and exposes the decrypted bytes."""

    def __init__(self, cluster: Cluster, uid: str, certificates: Certificates) -> None:
        """Connect to the server *uid*."""
        port = cluster.servers[uid].port
        clock = cluster.reactor
        tls = TlsConnections(
            port, certificates.server_certificate, clock=clock, plaintext_reply=PLAINTEXT_REPLY
        )
        others = {*port.connections}
        self._client = TlsClient(tls, clock, certificates.client_context)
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
        written = self.written
        self._unread = b""
        return written

    def is_open(self) -> bool:
        """Return whether the server has not begun to close the connection."""
        return self._client.is_open

    def send_bytes(self, content: bytes) -> None:
        """Encrypt and send *content*."""
        self._unread += self._client.exchange(content)

    def disconnect(self) -> None:
        """Close the socket abruptly."""
        self._client.disconnect()
