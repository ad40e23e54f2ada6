"""
A connection to the replica's proxy, for background threads in the application's process.

The application may fork at any moment, so this uses neither TLS nor this package's client.
"""

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeAlias

import hiredis

from multipaxos.client.wire import encode_resp
from multipaxos.joining.generated_files import proxy_passwords
from multipaxos.joining.settings import JoinSettings

TIMEOUT_SECONDS = 10.0
READ_BYTES = 2**16

Pipeline: TypeAlias = Callable[..., list[Any]]
"""Sends each of its arguments as a command, and returns the replies. It raises error replies."""


class ProxyConnector:
    """Opens connections. Create it before the thread that uses it."""

    def __init__(self, settings: JoinSettings) -> None:
        self._address = settings.proxy_address.endpoint
        self._password = proxy_passwords(settings)[0]
        # If gevent patches the module later, a native thread still needs the original.
        self._new_socket = socket.socket

    @contextmanager
    def connect(self) -> Iterator[Pipeline]:
        """Log in, and use database 0. Each step can raise OSError or hiredis.ReplyError."""
        with self._new_socket() as connection:
            connection.settimeout(TIMEOUT_SECONDS)
            connection.connect(self._address)
            _send(connection, ("AUTH", self._password))
            yield partial(_send, connection)

    def call(self, *command: Any) -> Any:
        """Return the reply to *command*, over a new connection."""
        with self.connect() as pipeline:
            return pipeline(command)[0]

    def transaction(self, _watched: object, /, *commands: Any) -> None:
        """Run *commands* atomically, over a new connection."""
        with self.connect() as pipeline:
            pipeline(("MULTI",), *commands, ("EXEC",))


def _send(connection: socket.socket, *commands: Sequence[str | bytes | int]) -> list[Any]:
    connection.sendall(b"".join(encode_resp(*command) for command in commands))
    reader = hiredis.Reader()
    return [_read_reply(connection, reader) for _ in commands]


def _read_reply(connection: socket.socket, reader: hiredis.Reader) -> Any:
    while (reply := reader.gets()) is False:
        received = connection.recv(READ_BYTES)
        if not received:
            raise ConnectionError("the proxy has closed the connection")
        reader.feed(received)
    if isinstance(reply, hiredis.ReplyError):
        raise reply
    return reply
