"""A server's standard input, which carries fault settings and closes when the parent exits."""

import os
import sys
from collections.abc import Callable
from functools import partial
from threading import Thread
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol
from twisted.protocols.basic import LineOnlyReceiver
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.runtime.loop.reactor import Reactor
from multipaxos.runtime.peers.faults import LINE_BYTES_MAX, FaultLineError

BLOCK_BYTES = 65_536
_ENDED = Failure(ConnectionDone())  # type: ignore[no-untyped-call]


class StandardInput:
    """
    Delivers standard input, and its end, to *protocol* in the thread of *reactor*.

    A separate thread does the reading. Twisted's StandardIO would make the open file non-blocking
    for every process that shares it, as on a terminal, and would also close standard output.
    """

    disconnecting = False
    """Twisted's protocols expect this attribute on a transport."""

    def __init__(self, protocol: Protocol, reactor: Reactor) -> None:
        """Start reading."""
        self._protocol = protocol
        self._reactor = reactor
        protocol.makeConnection(self)  # type: ignore[no-untyped-call]
        Thread(target=self._read, daemon=True, name="read the input").start()

    def _read(self) -> None:
        try:
            # If standard input was closed, its descriptor may now belong to another file.
            while sys.stdin is not None and (text := os.read(sys.stdin.fileno(), BLOCK_BYTES)):
                self._reactor.callFromThread(partial(self._protocol.dataReceived, text))
        except OSError:
            pass  # Treat errors, such as a terminal hangup, as the end of the input.
        self._reactor.callFromThread(partial(self._protocol.connectionLost, _ENDED))


class FaultLines(LineOnlyReceiver):
    """
    Reads the lab's fault settings: passes each line to *take*, and errors to *say*.

    *on_end* is called when the input ends, which means that the parent has exited.
    """

    delimiter = b"\n"
    MAX_LENGTH = LINE_BYTES_MAX

    def __init__(
        self,
        take: Callable[[bytes], None],
        say: Callable[[str], Any],
        on_end: Callable[[], None],
    ) -> None:
        """Store the callbacks."""
        self._take = take
        self._say = say
        self._on_end = on_end

    @override
    def lineReceived(self, line: bytes) -> None:
        try:
            self._take(line)
        except FaultLineError as error:
            self._say(f"the faults were not changed: {error}")

    @override
    def lineLengthExceeded(self, line: bytes) -> None:
        self._say(f"the faults were not changed: a line may have at most {LINE_BYTES_MAX} bytes")

    @override
    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        self._on_end()
