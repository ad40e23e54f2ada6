"""The TLS connections from the processes of a replica to the servers."""

import os
import ssl
import tempfile
from contextlib import suppress
from typing import TYPE_CHECKING

from typing_extensions import override

from multipaxos.client.servers import Endpoint
from multipaxos.client.tls import Context
from multipaxos.joining.directory import CERTIFICATE
from multipaxos.joining.files import certificate, trusted
from multipaxos.joining.settings import Settings

if TYPE_CHECKING:
    from multipaxos.client.asynchronous import Streams

OTHER_DIRECTORY = (
    "its server belongs to another directory: choose another port, or that server's directory"
)


class DerivedContext(Context):
    """A TLS context from the secrets. The server's files will not do: they may have old secrets."""

    def __init__(self, settings: Settings) -> None:
        """Raise OSError if no context can be made."""
        self._settings = settings
        self._made: tuple[int, ssl.SSLContext] | None = None
        # This imports more modules. If a thread did that, a child forked meanwhile would hang.
        self._make()

    @override
    def current(self) -> ssl.SSLContext:
        # Each process makes its own context, after gevent has patched ssl.
        if self._made is None or self._made[0] != os.getpid():
            self._made = os.getpid(), self._make()
        return self._made[1]

    @override
    def open_socket(self, server: Endpoint, timeout_seconds: float) -> ssl.SSLSocket:
        opened = super().open_socket(server, timeout_seconds)
        if self._is_of_other_directory(opened):
            opened.close()
            raise ConnectionError(OTHER_DIRECTORY)
        return opened

    @override
    async def open_streams(self, server: Endpoint) -> "Streams":
        reader, writer = await super().open_streams(server)
        if self._is_of_other_directory(writer.get_extra_info("ssl_object")):
            writer.transport.abort()
            raise ConnectionError(OTHER_DIRECTORY)
        return reader, writer

    def _is_of_other_directory(self, connection: ssl.SSLSocket | ssl.SSLObject) -> bool:
        """Tell whether a private cluster's port is taken by another project with this secret."""
        if not self._settings.is_private:
            return False
        shown = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"")
        with suppress(OSError):
            return shown.encode() not in (self._settings.directory / CERTIFICATE).read_bytes()
        return True

    def _make(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cadata=trusted(self._settings).decode())
        own = certificate(self._settings, None)
        # The module ssl takes a private key only from a file. On Linux, that file needs no disk.
        with (
            suppress(AttributeError, OSError),
            os.fdopen(os.memfd_create("key"), "wb", 0) as memory,
        ):
            memory.write(own)
            context.load_cert_chain(f"/proc/self/fd/{memory.fileno()}")
            return context
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(own)
            context.load_cert_chain(file.name)
        return context
