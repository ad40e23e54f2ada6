"""Fake Redis servers whose replies the test supplies."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import hiredis

from multipaxos.instruments.bench.plan import Endpoint

ReplyFunction = Callable[[list[bytes]], list[bytes]]
"""Maps a command to the chunks of its reply. An empty list closes the connection."""


class FakeRedis:
    """A server that answers each command by calling *reply_function*, with a thread per client."""

    def __init__(self, reply_function: ReplyFunction) -> None:
        self.command_count = 0
        self._reply_function = reply_function
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def endpoint(self) -> Endpoint:
        host, port = self._listener.getsockname()
        return host, port

    def close(self) -> None:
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
    """Run one server for each reply function."""
    with ExitStack() as stack:
        servers = [FakeRedis(reply_function) for reply_function in reply_functions]
        for server in servers:
            stack.callback(server.close)
        yield servers
