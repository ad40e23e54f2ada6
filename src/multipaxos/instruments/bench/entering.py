"""Benchmark connections to servers that require TLS or a password."""

import socket
from functools import cache
from pathlib import Path
from ssl import SSLContext, SSLSocket, SSLWantReadError, SSLWantWriteError
from typing import Any

from typing_extensions import override

from multipaxos.client.blocking import reason_of
from multipaxos.client.tls import context_of
from multipaxos.client.wire import pack
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.instruments.bench.access import Access

GREETING_SECONDS = 10.0


def enter(access: Access, opened: socket.socket, host: str) -> socket.socket:
    """Start TLS and authenticate on *opened* as needed; return the socket. Raises OSError."""
    opened.settimeout(GREETING_SECONDS)
    try:
        if access.uses_tls:
            opened = _context(access).wrap_socket(opened, server_hostname=host)
        if access.password is not None:
            _authenticate(opened, access.password)
    except (OSError, ConfigError) as error:
        opened.close()
        raise OSError(0, reason_of(error)) from error
    return opened


def _authenticate(opened: socket.socket, password: str) -> None:
    opened.sendall(pack("AUTH", password))
    reply = opened.recv(1024)
    if reply != b"+OK\r\n":
        raise OSError(0, f"it answers {reply.decode(errors='replace').strip()}")


@cache
def _context(access: Access) -> SSLContext:
    files = (access.ca_file, access.certificate_file, access.key_file)
    ca, certificate, key = [None if file is None else Path(file) for file in files]
    context = context_of(TlsFiles(ca_file=ca, certificate_file=certificate, key_file=key))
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
