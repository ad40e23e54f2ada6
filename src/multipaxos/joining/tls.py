"""The TLS connections from the processes of a replica to the servers."""

import codecs
import os
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from typing_extensions import override

from multipaxos.client.chain_record import ChainRecord
from multipaxos.client.servers import Endpoint, Identity, Servers
from multipaxos.client.tls import Context
from multipaxos.joining.directory import CERTIFICATE, CONFIG
from multipaxos.joining.settings import CLUSTER, Settings

if TYPE_CHECKING:
    from multipaxos.client.asynchronous import Streams

OTHER_DIRECTORY = (
    "its server belongs to another directory: choose another port, or that server's directory"
)


def servers_of(settings: Settings) -> Servers:
    """Return the servers to connect to."""
    nearest_first = sorted(settings.entries, key=lambda entry: entry != settings.me)
    identities = {(e.host, e.port): Identity(CLUSTER, e.uid) for e in nearest_first}
    # A container's home directory does not last, so the record is kept with the state.
    record = ChainRecord(settings.directory / CONFIG, identities, writes_beside=True)
    return Servers(tuple(identities), identities, record, uses_dns=True)


class DerivedContext(Context):
    """A TLS context from the secrets. The server's files will not do: they may have old secrets."""

    def __init__(self, settings: Settings, trusted: str, own: str) -> None:
        """Use the *trusted* certificates, and an *own* certificate with its key. Raises OSError."""
        self._settings, self._trusted, self._own = settings, trusted, own
        self._made: tuple[object, ssl.SSLContext] | None = None
        # These import more modules. If a thread did that, a child forked meanwhile would hang.
        self._make()
        codecs.lookup("idna")

    @override
    def current(self) -> ssl.SSLContext:
        # Each process makes its own context, after gevent has patched ssl.
        maker = os.getpid(), ssl.SSLContext
        if self._made is None or self._made[0] != maker:
            self._made = maker, self._make()
        return self._made[1]

    @override
    def open_socket(self, server: Endpoint, timeout_seconds: float) -> ssl.SSLSocket:
        opened = super().open_socket(server, timeout_seconds)
        if why := self.why_unwanted(opened):
            opened.close()
            raise ConnectionError(why)
        return opened

    @override
    async def open_streams(self, server: Endpoint) -> "Streams":
        reader, writer = await super().open_streams(server)
        if why := self.why_unwanted(writer.get_extra_info("ssl_object")):
            writer.transport.abort()
            raise ConnectionError(why)
        return reader, writer

    @override
    def why_unwanted(self, connection: ssl.SSLSocket | ssl.SSLObject) -> str:
        """Object if a private cluster's port is taken by another project with this secret."""
        if not self._settings.is_private:
            return ""
        shown = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"")
        with suppress(OSError):
            if shown.encode() in (self._settings.directory / CERTIFICATE).read_bytes():
                return ""
        return OTHER_DIRECTORY

    def _make(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cadata=self._trusted)
        # The module ssl takes a private key only from a file.
        with temporary_file(self._own.encode()) as path:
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
            path = Path(folder, CERTIFICATE)
            path.touch(0o600)
            path.write_bytes(content)
        yield path
