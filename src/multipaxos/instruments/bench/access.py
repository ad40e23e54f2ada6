"""Credentials for benchmarking servers that require TLS or a password."""

import socket
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """
    The TLS settings and the *password*, if any.

    The files are those of ``TlsFiles``, as strings, because they
    are passed to a load process as JSON.
    """

    uses_tls: bool = False
    ca_file: str | None = None
    certificate_file: str | None = None
    key_file: str | None = None
    password: str | None = None

    def enter(self, opened: socket.socket, host: str) -> socket.socket:
        """Start TLS and authenticate on *opened* as needed; return the socket. Raises OSError."""
        if not self.uses_tls and self.password is None:
            return opened
        from multipaxos.instruments.bench.entering import enter  # noqa: PLC0415 - slow import

        return enter(self, opened, host)


ANYBODY = Access()
"""For servers without TLS or a password."""
