"""
TLS connections: the client verifies the server, and presents its own certificate on request.

Only a client that uses TLS imports this module.
"""

import ssl
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import TYPE_CHECKING

from typing_extensions import override

from multipaxos.client.servers import Endpoint
from multipaxos.client.transport.blocking_backend import connect_with_timeout
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.tls_files import TlsFiles

if TYPE_CHECKING:
    from multipaxos.client.transport.asyncio_backend import Streams


def load_ssl_context(files: TlsFiles) -> ssl.SSLContext:
    """Return the client's TLS context; ConfigError if a file cannot be used."""
    try:
        context = ssl.create_default_context(cafile=files.ca_file)
    except ssl.SSLError as error:
        from multipaxos.configuration.pem import read_certificates  # noqa: PLC0415 - rarely needed

        if files.ca_file is not None:
            # This raises an error that names the cause, if it is a common one.
            read_certificates(files.ca_file)
        raise ConfigError(f"the file {files.ca_file} cannot be used for TLS: {error}") from error
    except OSError as error:
        raise ConfigError(f"cannot read {files.ca_file}: {error.strerror}") from error
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if files.certificate_file is not None:
        # Imported late, because few clients have a certificate.
        from multipaxos.configuration.pem import read_certificate_and_key  # noqa: PLC0415

        key_file = files.key_file or files.certificate_file
        read_certificate_and_key(files.certificate_file, key_file)
        try:
            context.load_cert_chain(files.certificate_file, key_file)
        except OSError as error:
            raise ConfigError(
                f"the file {files.certificate_file} cannot be used for TLS: {error}"
            ) from error
    return context


class TlsConnector(ABC):
    """Opens TLS connections."""

    @abstractmethod
    def ssl_context(self) -> ssl.SSLContext:
        """Return the context for a new connection."""

    def rejection_reason(self, connection: ssl.SSLSocket | ssl.SSLObject) -> str:  # noqa: ARG002
        """Return why a server with a valid certificate must not be used, or "" to accept it."""
        return ""

    def open_socket(self, server: Endpoint, timeout_seconds: float) -> ssl.SSLSocket:
        """Open a TLS socket."""
        host, _ = server
        with connect_with_timeout(server, timeout_seconds) as connection:
            return self.ssl_context().wrap_socket(connection, server_hostname=host)

    async def open_streams(self, server: Endpoint) -> "Streams":
        """Open TLS streams."""
        # Imported late, because blocking clients do not need asyncio.
        from multipaxos.client.transport import asyncio_backend  # noqa: PLC0415

        host, _ = server
        context = self.ssl_context()
        return await asyncio_backend.connect_streams(server, ssl=context, server_hostname=host)


class ReloadingTlsConnector(TlsConnector):
    """A TLS context that is reloaded when its files change, as when a certificate is renewed."""

    def __init__(self, files: TlsFiles) -> None:
        """Load *files*, or raise ConfigError."""
        # Use absolute paths, since the program may change its working directory before a reload.
        self._files = files.absolute()
        # One tuple, so that other threads see both values change together.
        self._version_and_context = files.file_signatures(), load_ssl_context(files)

    @override
    def ssl_context(self) -> ssl.SSLContext:
        """Return the context for a new connection, made from the newest usable files."""
        # Keep the old context if the files are unusable. In the middle of a renewal, the key and
        # the certificate may not match yet.
        with suppress(ConfigError):
            self.reload()
        _, context = self._version_and_context
        return context

    def reload(self) -> bool:
        """Load the files if they have changed, and return whether they have. Raises ConfigError."""
        files_version = self._files.file_signatures()
        loaded_version, _ = self._version_and_context
        has_changed = files_version != loaded_version
        if has_changed:
            self._version_and_context = files_version, load_ssl_context(self._files)
        return has_changed
