"""
TLS connections: the client verifies the server, and shows its own certificate on request.

Only a client that uses TLS imports this module.
"""

import socket
import ssl
from typing import TYPE_CHECKING

from multipaxos.client.blocking import Connect
from multipaxos.client.steps import Endpoint
from multipaxos.runtime.address import ConfigError
from multipaxos.runtime.tls.files import TlsFiles

if TYPE_CHECKING:
    from multipaxos.client.asynchronous import ConnectStreams, Streams


def context_of(files: TlsFiles) -> ssl.SSLContext:
    """Return the client's TLS context; ConfigError if a file cannot be used."""
    try:
        context = ssl.create_default_context(cafile=files.ca_file)
    except ssl.SSLError as error:
        raise ConfigError(f"the file {files.ca_file} holds no certificate in PEM") from error
    except OSError as error:
        raise ConfigError(f"cannot read {files.ca_file}: {error.strerror}") from error
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if files.certificate_file is not None:
        from multipaxos.runtime.tls.pem import read_pair  # noqa: PLC0415 - few clients need it

        key_file = files.key_file or files.certificate_file
        read_pair(files.certificate_file, key_file)
        context.load_cert_chain(files.certificate_file, key_file)
    return context


def opens_sockets(context: ssl.SSLContext) -> Connect:
    """Return a function that opens a TLS socket."""

    def connect(server: Endpoint, timeout_seconds: float) -> socket.socket:
        with socket.create_connection(server, timeout_seconds) as opened:
            return context.wrap_socket(opened, server_hostname=server[0])

    return connect


def opens_streams(context: ssl.SSLContext) -> "ConnectStreams":
    """Return a function that opens TLS streams."""
    import asyncio  # noqa: PLC0415 - blocking clients do without

    async def connect(server: Endpoint) -> "Streams":
        host, port = server
        return await asyncio.open_connection(host, port, ssl=context)

    return connect
