"""Benchmark connections to servers that require TLS or a password."""

import socket
from dataclasses import dataclass
from functools import cache
from ssl import SSLContext, SSLSocket, SSLWantReadError, SSLWantWriteError
from typing import Any

from typing_extensions import override

from multipaxos.client.shell import reason_of
from multipaxos.client.tls import context_of
from multipaxos.client.wire import pack
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.tls_files import TlsFiles

GREETING_SECONDS = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """The *user* and *password*, if any, the *database*, and any files for TLS."""

    tls: TlsFiles | None = None
    user: str | None = None
    password: str | None = None
    database: int = 0

    def enter(self, opened: socket.socket, host: str) -> socket.socket:
        """Start TLS and authenticate on *opened* as needed; return the socket. Raises OSError."""
        if self.tls is None and self.password is None and not self.database:
            return opened
        opened.settimeout(GREETING_SECONDS)
        try:
            if self.tls is not None:
                opened = _context(self.tls).wrap_socket(opened, server_hostname=host)
            if self.password is not None:
                _ask(opened, "AUTH", *filter(None, [self.user]), self.password)
            if self.database:
                _ask(opened, "SELECT", str(self.database))
        except (OSError, ConfigError) as error:
            opened.close()
            raise OSError(0, reason_of(error)) from error
        return opened


NO_CREDENTIALS = Access()
"""For servers without TLS or a password."""


def _ask(opened: socket.socket, *command: str) -> None:
    opened.sendall(pack(*command))
    reply = opened.recv(1024)
    if reply != b"+OK\r\n":
        raise OSError(0, f"it answers {reply.decode(errors='replace').strip()}")


@cache
def _context(files: TlsFiles) -> SSLContext:
    context = context_of(files)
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
