"""Servers that answer as they are told, in the protocol of Redis."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import hiredis

from multipaxos.instruments.bench.plan import Endpoint

ReplyFunction = Callable[[list[bytes]], list[bytes]]
"""What a server sends, piece by piece, to a command; nothing at all means that it hangs up."""


class FakeRedis:
    """
    A server that gives *reply_function* to every command, to each client in a thread of its own.

    State: how many *commands* it had.
    """

    def __init__(self, reply_function: ReplyFunction) -> None:
        """Listen, and serve."""
        self.command_count = 0
        self._reply_function = reply_function
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def endpoint(self) -> Endpoint:
        """Where it listens."""
        host, port = self._listener.getsockname()
        return host, port

    def close(self) -> None:
        """Take no more clients."""
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=[connection], daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        reader = hiredis.Reader()
        with connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := connection.recv(1 << 16):
                reader.feed(data)
                while (command := reader.gets()) is not False:
                    with self._lock:
                        self.command_count += 1
                        chunks = self._reply_function(command)
                    if not chunks:
                        return
                    for chunk in chunks:
                        connection.sendall(chunk)


@contextmanager
def running_fake_servers(*reply_functions: ReplyFunction) -> Iterator[list[FakeRedis]]:
    """Run servers, and close them in the end."""
    with ExitStack() as stack:
        servers = [FakeRedis(reply_function) for reply_function in reply_functions]
        for server in servers:
            stack.callback(server.close)
        yield servers
