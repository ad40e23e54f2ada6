"""An I/O worker as a process. Its server starts it, and it ends when the server does."""

import gc
import select
import signal
import socket
import sys
from contextlib import suppress

from typing_extensions import override

from multipaxos.machines import find_machine
from multipaxos.machines.state_machine import Command
from multipaxos.machines.units import inner
from multipaxos.runtime.peers.frames import FrameReader
from multipaxos.runtime.redis.commands.actions import Rules
from multipaxos.runtime.redis.commands.request_reader import PIECE_BYTES
from multipaxos.runtime.redis.io_workers.remote import calls_in, frame_of
from multipaxos.runtime.redis.io_workers.worker import IoWorker


class RemoteOwner:
    """The server at the other end of a stream of *calls*."""

    def __init__(self, calls: socket.socket) -> None:
        self._calls = calls

    def ask(self, commands: dict[int, Command]) -> None:
        """Hand over a batch."""
        self._calls.sendall(frame_of("ask", commands))

    def hung_up(self, number: int) -> None:
        """Report a client that left while it was waiting."""
        self._calls.sendall(frame_of("hung_up", number))

    def take_back(self, number: int, unread: bytes, unsent: bytes) -> None:
        """Give a connection back."""
        self._calls.sendall(frame_of("take_back", number, unread, unsent))


class IoWorkerProcess(IoWorker):
    """An I/O worker that gets its *calls* and its *sockets* from another process."""

    def __init__(self, *, calls: socket.socket, sockets: socket.socket, rules: Rules) -> None:
        super().__init__(RemoteOwner(calls), rules)
        self._calls = calls
        self._sockets = sockets

    def run(self) -> None:
        """Serve until the server ends the stream."""
        reader, poll = FrameReader(), select.poll()
        for source in (self._calls, self):
            poll.register(source, select.POLLIN)
        self._calls.sendall(frame_of("ready"))
        while True:
            for descriptor, _ in poll.poll():
                if descriptor == self.fileno():
                    self.serve()
                elif received := self._calls.recv(PIECE_BYTES):
                    for name, *arguments in calls_in(reader, received):
                        getattr(self, name)(*arguments)
                else:
                    return

    def receive_socket(self, number: int) -> None:
        """Adopt the socket that was sent ahead; give it back if the system has no room for it."""
        _, descriptors, _, _ = socket.recv_fds(self._sockets, 1, 1)
        for descriptor in descriptors:
            connection = socket.socket(fileno=descriptor)
            if self.adopt(number, connection):
                return
            connection.close()
        self._owner.take_back(number, b"", b"")

    @override
    def drop(self, number: int) -> None:
        """Close this process's copy of the socket, too."""
        client = self._clients.get(number)
        super().drop(number)
        if client is not None:
            client.socket.close()


def main() -> None:
    """Run the worker that :class:`RemoteIoWorker` describes in the arguments."""
    # A service manager signals all processes at once, but the server still has clients to answer.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    calls, sockets, machine, value_bytes_max = sys.argv[1:]
    worker = IoWorkerProcess(
        calls=socket.socket(fileno=int(calls)),
        sockets=socket.socket(fileno=int(sockets)),
        rules=Rules(machine=inner(find_machine(machine)), value_bytes_max=int(value_bytes_max)),
    )
    gc.freeze()
    with suppress(ConnectionError):  # The server was killed.
        worker.run()


if __name__ == "__main__":
    main()
