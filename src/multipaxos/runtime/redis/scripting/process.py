"""A worker process, as its server sees it."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

from msgspec import msgpack
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.runtime.loop.reactor import TcpTransport, send
from multipaxos.runtime.peers.frames import FrameReader, header
from multipaxos.runtime.redis.commands.script_messages import Report

_DECODER = msgpack.Decoder(Report)
_INHERITED = ("LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE", "PYTHONHOME", "PYTHONPYCACHEPREFIX")
"""All of the environment that a worker gets: the rest may hold passwords."""


class WorkerProcess(Protocol):
    """Starts the process, and exchanges messages with it."""

    def __init__(
        self,
        reactor: Any,
        value_bytes_max: int,
        processor_seconds: float,
        on_report: Callable[[Report | None], None],
    ) -> None:
        """
        Start a worker whose tasks may take *processor_seconds*, unless that is 0. Raises OSError.

        *on_report* gets its messages, and None if it ends before it is closed.
        """
        self._on_report = on_report
        self._reader = FrameReader()
        self._is_closed = False
        ours, theirs = socket.socketpair()
        with ours, theirs:
            arguments = (theirs.fileno(), value_bytes_max, processor_seconds)
            environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
            self._process = subprocess.Popen(  # noqa: S603 - this same program
                [sys.executable, "-P", "-m", __package__, *map(str, arguments)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                process_group=0,
                env={**environment, "PYTHONPATH": os.pathsep.join(sys.path)},
            )
            ours.settimeout(0)
            factory: Any = Factory()
            factory.noisy, factory.protocol = False, lambda: self
            reactor.adoptStreamConnection(ours.fileno(), socket.AF_UNIX, factory)
        reactor.addSystemEventTrigger("before", "shutdown", self.close)

    def send(self, message: object) -> None:
        """Send a batch, or the answer to a question."""
        body = msgpack.encode(message)
        send(cast("TcpTransport", self.transport), header(body) + body)

    def close(self) -> None:
        """End the process and its child."""
        if not self._is_closed:
            self._is_closed = True
            with suppress(ProcessLookupError, PermissionError):  # Both have ended.
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            cast("TcpTransport", self.transport).loseConnection()

    @override
    def dataReceived(self, data: bytes) -> None:
        """Pass on the complete messages."""
        self._reader.feed(data)
        while not self._is_closed and (body := self._reader.next_message()) is not None:
            self._on_report(_DECODER.decode(body))

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report a process that has ended by itself."""
        if not self._is_closed:
            self.close()
            self._on_report(None)
