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

from multipaxos.runtime.loop.reactor import TcpTransport, Timeout, send
from multipaxos.runtime.peers.frames import FrameReader, header
from multipaxos.runtime.redis.commands.script_messages import SECONDS_MAX, Report

SILENCE_SECONDS_MAX = 5 * SECONDS_MAX
"""A worker's own timers end each script long before this, so one that is silent is stuck."""
START_SECONDS_MAX = 300
"""Its first answer may take longer: on a starved machine, the next worker would start no faster."""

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
        on_report: Callable[[Report | str], None],
    ) -> None:
        """
        Start a worker whose tasks may take *processor_seconds*, unless that is 0. Raises OSError.

        *on_report* gets its messages, and in the end what befell it, unless it is closed first.
        """
        self._on_report = on_report
        self._reader = FrameReader()
        self._is_closed = False
        self._reactor = reactor
        self._silence, self._patience_seconds = Timeout(), START_SECONDS_MAX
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
        self._silence.set(self._reactor, self._patience_seconds, self._give_up)

    def close(self) -> None:
        """End the process and its child."""
        if not self._is_closed:
            self._is_closed = True
            self._silence.cancel()
            with suppress(ProcessLookupError, PermissionError):  # Both have ended.
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            cast("TcpTransport", self.transport).loseConnection()

    @override
    def dataReceived(self, data: bytes) -> None:
        """Pass on the complete messages."""
        self._reader.feed(data)
        while not self._is_closed and (body := self._reader.next_message()) is not None:
            self._silence.cancel()
            self._patience_seconds = SILENCE_SECONDS_MAX
            self._on_report(_DECODER.decode(body))

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report a process that has ended by itself."""
        if not self._is_closed:
            self.close()
            self._on_report(_cause_of(self._process.returncode))

    def _give_up(self) -> None:
        self.close()
        self._on_report(f"did not answer for {self._patience_seconds} seconds")


def _cause_of(exit_code: int) -> str:
    """Return what befell a worker that ended with *exit_code*, its own or that of its child."""
    number = -exit_code % 256
    if number == signal.SIGKILL:
        return "was killed by SIGKILL, as when the system runs out of memory"
    if number in signal.valid_signals():
        return f"was killed by signal {number} ({signal.strsignal(number)})"
    if exit_code == os.EX_OSERR:
        return "got no more memory or processes from the system"
    return "has failed, and the server's standard error says why"
