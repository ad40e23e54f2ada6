"""Benchmark connections to servers that require TLS or a password."""

import socket
from dataclasses import dataclass
from functools import cache
from ssl import SSLContext, SSLSocket, SSLWantReadError, SSLWantWriteError
from typing import Any

from typing_extensions import override

from multipaxos.client.transport.backend import describe_error
from multipaxos.client.transport.tls import load_ssl_context
from multipaxos.client.wire import encode_resp
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.tls_files import TlsFiles

HANDSHAKE_TIMEOUT_SECONDS = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchCredentials:
    """The *user* and *password*, if any, the *database*, and any files for TLS."""

    tls: TlsFiles | None = None
    user: str | None = None
    password: str | None = None
    database: int = 0

    def handshake(self, sock: socket.socket, host: str) -> socket.socket:
        """Start TLS and authenticate on *sock* as needed; return the socket. Raises OSError."""
        if self.tls is None and self.password is None and not self.database:
            return sock
        sock.settimeout(HANDSHAKE_TIMEOUT_SECONDS)
        try:
            if self.tls is not None:
                sock = _tls_context(self.tls).wrap_socket(sock, server_hostname=host)
            if self.password is not None:
                user_arguments = [self.user] if self.user else []
                _send_expecting_ok(sock, "AUTH", *user_arguments, self.password)
            if self.database:
                _send_expecting_ok(sock, "SELECT", str(self.database))
        except (OSError, ConfigError) as error:
            sock.close()
            raise OSError(0, describe_error(error)) from error
        return sock


NO_CREDENTIALS = BenchCredentials()
"""For servers without TLS or a password."""


def _send_expecting_ok(sock: socket.socket, *command: str) -> None:
    sock.sendall(encode_resp(*command))
    reply = sock.recv(1024)
    if reply != b"+OK\r\n":
        raise OSError(0, f"it answers {reply.decode(errors='replace').strip()}")


@cache
def _tls_context(files: TlsFiles) -> SSLContext:
    context = load_ssl_context(files)
    context.sslsocket_class = _NonBlockingSocket
    return context


class _NonBlockingSocket(SSLSocket):
    """A TLS socket that behaves like a plain one in non-blocking mode."""

    @override
    def send(self, data: Any, flags: int = 0) -> int:
        try:
            return super().send(data, flags)
        except (SSLWantReadError, SSLWantWriteError) as error:
            raise BlockingIOError from error

    @override
    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        try:
            received = super().recv(buflen, flags)
            # Data that is already decrypted does not wake the poller.
            while received and self.pending():
                received += super().recv(self.pending(), flags)
        except (SSLWantReadError, SSLWantWriteError) as error:
            raise BlockingIOError from error
        return received
