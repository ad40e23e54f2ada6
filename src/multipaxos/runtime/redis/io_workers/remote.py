"""
An I/O worker in another process, as its server sees it.

The two call each other's methods over a stream: each call is a frame with the method's name and its
arguments. Sockets travel over a second channel, ahead of the call that names them.
"""

import marshal
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, cast

from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.runtime.loop.reactor import TcpTransport, send
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.peers.frames import FrameReader, header
from multipaxos.runtime.redis.io_workers.worker import Owner


def frame_of(*call: object) -> bytes:
    """Encode a *call*. Only a server and its child, which run the same Python, hold the stream."""
    body = marshal.dumps(call)  # type: ignore[arg-type]
    return header(body) + body


def calls_in(reader: FrameReader, received: bytes) -> Iterator[tuple[Any, ...]]:
    """Yield the calls that are complete once *reader* has the *received* bytes."""
    reader.feed(received)
    while (body := reader.next_message()) is not None:
        yield marshal.loads(body)  # noqa: S302 - see frame_of


class RemoteIoWorker(Protocol):
    """
    Starts the process, and offers the methods of an :class:`IoWorker`.

    State: whether the process is ready, or was closed; and the adopted connections.
    """

    def __init__(
        self,
        owner: Owner,
        options: ServerOptions,
        reactor: Any,
        *,
        on_end: Callable[["RemoteIoWorker"], None],
    ) -> None:
        """Start an I/O worker for *owner*; *on_end* is called if it ends before it is closed."""
        self._owner = owner
        self._on_end = on_end
        self._reader = FrameReader()
        self._adopted: set[int] = set()
        self._is_ready = self._is_closed = False
        calls, their_calls = socket.socketpair()
        self._sockets, their_sockets = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with calls, their_calls, their_sockets:
            channels = (their_calls.fileno(), their_sockets.fileno())
            arguments = (*channels, options.state, options.config.value_bytes_max)
            self._process = subprocess.Popen(  # noqa: S603 - this same program
                [sys.executable, "-P", "-m", __package__, *map(str, arguments)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=channels,
                process_group=0,
                # It must find the same state machine.
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            )
            for channel in (calls, self._sockets):
                channel.settimeout(0)
            factory: Any = Factory()
            factory.protocol = lambda: self
            reactor.adoptStreamConnection(calls.fileno(), socket.AF_UNIX, factory)
        reactor.addSystemEventTrigger("before", "shutdown", self.close)

    def adopt(self, number: int, connection: socket.socket) -> bool:
        """Pass *connection* to the process; return False if it cannot take one now."""
        if not self._is_ready:
            return False
        try:
            socket.send_fds(self._sockets, [b"."], [connection.fileno()])
        except OSError:
            return False
        self._adopted.add(number)
        self._call("receive_socket", number)
        return True

    def reply(self, numbers: Sequence[int], replies: Sequence[bytes]) -> None:
        """Pass on the replies for this worker's connections."""
        adopted = self._adopted
        own = {n: reply for n, reply in zip(numbers, replies, strict=True) if n in adopted}
        if own:
            self._call("reply", list(own), list(own.values()))

    def recall(self, number: int) -> None:
        """Ask for a connection back."""
        self._call("recall", number)

    def drop(self, number: int) -> None:
        """Have a connection forgotten."""
        self._adopted.remove(number)
        self._call("drop", number)

    def close(self) -> None:
        """End the process."""
        self._is_closed = True
        self._sockets.close()
        self._process.kill()
        self._process.wait()

    @override
    def dataReceived(self, data: bytes) -> None:
        """Perform the worker's calls; commands that waited together become one batch."""
        commands = {}
        for call in calls_in(self._reader, data):
            match call:
                case ("ask", some):
                    commands.update(some)
                case ("take_back", number, unread, unsent):
                    self._adopted.discard(number)
                    self._owner.take_back(number, unread, unsent)
                case ("hung_up", number):
                    self._owner.hung_up(number)
                case ("ready",):
                    self._is_ready = True
        if commands:
            self._owner.ask(commands)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report a process that has ended by itself."""
        if not self._is_closed:
            self.close()
            self._on_end(self)

    def _call(self, *call: object) -> None:
        if not self._is_closed:
            send(cast("TcpTransport", self.transport), frame_of(*call))
