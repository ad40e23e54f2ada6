"""
TLS connections from an application to the cluster that its instances have formed with ``join``.

All certificates are derived from a secret that the instances share.
"""

import codecs
import os
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from typing_extensions import override

from multipaxos.client.discovery.chain_record import ChainRecord
from multipaxos.client.servers import Endpoint, Identity, Servers
from multipaxos.client.transport.tls import TlsConnector
from multipaxos.joining.directory import CERTIFICATE_FILE, CONFIG_FILE
from multipaxos.joining.settings import CLUSTER_NAME, JoinSettings

if TYPE_CHECKING:
    from multipaxos.client.transport.asyncio_backend import Streams

OTHER_DIRECTORY_MESSAGE = (
    "its server belongs to another directory: choose another port, or that server's directory"
)


def build_server_list(settings: JoinSettings) -> Servers:
    """Return the servers on the peer list, with this instance's own server first."""
    peers = settings.entries
    local_first = sorted(peers, key=lambda entry: entry != settings.me)
    identities = {
        (entry.host, entry.port): Identity(CLUSTER_NAME, entry.uid) for entry in local_first
    }
    # This file records which chain is current after a restore from backup, or a forced recovery
    # from quorum loss. A container's home directory is not persistent, so the file is kept in the
    # state directory.
    record = ChainRecord(settings.directory / CONFIG_FILE, identities, writes_beside_config=True)
    return Servers(tuple(identities), identities, record, uses_dns=True)


class SharedSecretTlsConnector(TlsConnector):
    """Uses freshly derived certificates, because the server's files may stem from old secrets."""

    def __init__(
        self, settings: JoinSettings, ca_certificates: str, client_certificate: str
    ) -> None:
        """Take PEM strings; *client_certificate* includes its private key. Raises OSError."""
        self._settings = settings
        self._ca_certificates = ca_certificates
        self._client_certificate = client_certificate
        self._cached_context: tuple[object, ssl.SSLContext] | None = None
        # Trigger the lazy imports now. A child forked while a thread is importing would hang.
        self._create_context()
        codecs.lookup("idna")

    @override
    def ssl_context(self) -> ssl.SSLContext:
        # Each process makes its own context, after gevent has patched ssl.
        cache_key = os.getpid(), ssl.SSLContext
        if self._cached_context is None or self._cached_context[0] != cache_key:
            self._cached_context = cache_key, self._create_context()
        _, context = self._cached_context
        return context

    @override
    def open_socket(self, server: Endpoint, timeout_seconds: float) -> ssl.SSLSocket:
        connection = super().open_socket(server, timeout_seconds)
        if reason := self.rejection_reason(connection):
            connection.close()
            raise ConnectionError(reason)
        return connection

    @override
    async def open_streams(self, server: Endpoint) -> "Streams":
        reader, writer = await super().open_streams(server)
        if reason := self.rejection_reason(writer.get_extra_info("ssl_object")):
            writer.transport.abort()
            raise ConnectionError(reason)
        return reader, writer

    @override
    def rejection_reason(self, connection: ssl.SSLSocket | ssl.SSLObject) -> str:
        """In a one-server cluster on localhost, reject another project with our port and secret."""
        if not self._settings.is_local_only:
            return ""
        peer_certificate = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"")
        with suppress(OSError):
            expected_pem = (self._settings.directory / CERTIFICATE_FILE).read_bytes()
            if peer_certificate.encode() in expected_pem:
                return ""
        return OTHER_DIRECTORY_MESSAGE

    def _create_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cadata=self._ca_certificates)
        # The module ssl takes a private key only from a file.
        with temporary_file(self._client_certificate.encode()) as path:
            context.load_cert_chain(path)
        return context


@contextmanager
def temporary_file(content: bytes) -> Iterator[Path]:
    """Yield a private file with *content*, for this process. On Linux, the file needs no disk."""
    with ExitStack() as stack:
        try:
            descriptor = os.memfd_create("key")
            stack.callback(os.close, descriptor)
            os.fchmod(descriptor, 0o600)
            path = Path(f"/proc/self/fd/{descriptor}")
            path.write_bytes(content)
        except (AttributeError, OSError):
            folder = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
            path = Path(folder, CERTIFICATE_FILE)
            path.touch(0o600)
            path.write_bytes(content)
        yield path
