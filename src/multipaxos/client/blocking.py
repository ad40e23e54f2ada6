"""The blocking shell: performs the core's steps over a socket, in the calling thread."""

import select
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeAlias, TypeVar

import hiredis

from multipaxos.client.errors import ClosedError, NoReplyError, NotReachableError, ProtocolError
from multipaxos.client.following import follow
from multipaxos.client.lookup import open_in_time
from multipaxos.client.steps import (
    ClientStep,
    Close,
    Elsewhere,
    Endpoint,
    IsOpen,
    Open,
    Pause,
    Receive,
    Send,
    Steps,
)
from multipaxos.client.tls_errors import why_refused
from multipaxos.system.forking import tell_after_fork

A = TypeVar("A")

Connect: TypeAlias = Callable[[Endpoint, float], socket.socket]
"""Opens a socket to an endpoint within some seconds; OSError if that fails."""

RECEIVE_BYTES = 65_536
INCOMPLETE = object()
"""The parser returns this while a reply is incomplete."""


class BlockingShell:
    """
    Performs steps over one connection at a time.

    One thread runs steps at a time; any thread may close the shell, which interrupts them. State:
    the socket, if any, and whether the shell is closed for good.
    """

    def __init__(
        self,
        connect: Connect = socket.create_connection,
        *,
        seconds: Callable[[], float] = time.monotonic,
    ) -> None:
        """Start without a connection. *seconds* is the clock for the steps' deadlines."""
        self._connect = open_in_time if connect is socket.create_connection else connect
        self._seconds = seconds
        self._socket: socket.socket | None = None
        self._reader = hiredis.Reader(notEnoughData=INCOMPLETE)
        self._is_closed = threading.Event()
        self._running = threading.Lock()
        tell_after_fork(self)

    def run(self, steps: Steps[A]) -> A:
        """Perform *steps* and return their result."""
        with self._running:
            try:
                return follow(steps, self._perform)
            finally:
                if self._is_closed.is_set():
                    self._discard()

    def __del__(self) -> None:
        """Close the connection of a watch that nobody closed."""
        self._discard()

    def close(self) -> None:
        """Close for good; steps that run in another thread fail with a closed connection."""
        self._is_closed.set()
        connected = self._socket
        if connected is not None:
            # This wakes a thread that waits for a reply. That thread must close the socket itself:
            # the descriptor of a closed socket may belong to another file a moment later.
            with suppress(OSError):
                # A TLS socket's own method would drop its TLS state first, and a thread that
                # writes meanwhile would send plain text.
                socket.socket.shutdown(connected, socket.SHUT_RDWR)
        if self._running.acquire(blocking=False):
            self._discard()
            self._running.release()

    def after_fork(self) -> None:
        """Drop the connection and the locks: they belong to the parent process."""
        is_closed = self._is_closed.is_set()
        self._is_closed, self._running = threading.Event(), threading.Lock()
        if is_closed:
            self._is_closed.set()
        # Closing the copy of a socket leaves the parent's connection open; a shutdown would end it.
        self._discard()

    def _perform(self, step: ClientStep) -> Any:  # noqa: PLR0911 - a case for each step
        match step:
            case Receive():
                return self._receive(step.deadline)
            case Send():
                return self._send(step.request, step.deadline)
            case IsOpen():
                return self._is_open()
            case Open():
                return self._open(step.server, step.deadline)
            case Close():
                return self._discard()
            case Pause(seconds=seconds):
                return self._is_closed.wait(seconds)
            case Elsewhere(steps=steps):
                other = BlockingShell(self._connect, seconds=self._seconds)
                try:
                    return other.run(steps)
                finally:
                    other.close()

    def _open(self, server: Endpoint, deadline: float) -> None:
        self._discard()
        if self._is_closed.is_set():
            raise ClosedError("this client is closed")
        try:
            opened = self._connect(server, self._seconds_until(deadline))
        except (OSError, UnicodeError) as error:
            raise NotReachableError(reason_of(error)) from error
        # Each request is sent in one piece and waits for its reply, so delaying it gains nothing.
        with suppress(OSError):
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = opened
        self._reader = hiredis.Reader(notEnoughData=INCOMPLETE)
        if self._is_closed.is_set():
            # Another thread closed the shell while the socket was being opened.
            self._discard()
            raise ClosedError("this client is closed")

    def _is_open(self) -> bool:
        if self._socket is None:
            return False
        # Between requests, the only thing that can arrive is the end of the connection.
        is_silent = not _is_readable(self._socket)
        if not is_silent:
            self._discard()
        return is_silent

    def _send(self, request: bytes, deadline: float) -> None:
        try:
            connected = self._connected()
            connected.settimeout(self._seconds_until(deadline))
        except OSError as error:
            raise NotReachableError(reason_of(error)) from error
        try:
            connected.sendall(request)
        except OSError as error:
            self._discard()
            raise NoReplyError(reason_of(error)) from error

    def _receive(self, deadline: float) -> Any:
        try:
            while (reply := self._reader.gets()) is INCOMPLETE:
                connected = self._connected()
                connected.settimeout(self._seconds_until(deadline))
                received = connected.recv(RECEIVE_BYTES)
                if not received:
                    raise ConnectionResetError(0, "the server closed the connection")
                self._reader.feed(received)
        except OSError as error:
            self._discard()
            raise NoReplyError(reason_of(error)) from error
        except hiredis.ProtocolError as error:
            self._discard()
            raise ProtocolError(f"the server speaks another protocol: {error}") from error
        return reply

    def _connected(self) -> socket.socket:
        if self._socket is None:
            raise ConnectionResetError(0, "the connection is closed")
        return self._socket

    def _discard(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _seconds_until(self, deadline: float) -> float:
        seconds = deadline - self._seconds()
        if seconds <= 0:
            raise TimeoutError(0, "no answer in time")
        return seconds


def _is_readable(connected: socket.socket) -> bool:
    # Windows has no poll. Elsewhere, select fails for descriptors above 1,023.
    if not hasattr(select, "poll"):
        return bool(select.select([connected], [], [], 0)[0])
    waiting = select.poll()
    waiting.register(connected, select.POLLIN)
    return bool(waiting.poll(0))


def reason_of(error: Exception) -> str:
    """Return *error* in words for people."""
    if isinstance(error, TimeoutError):
        return "no answer in time"
    refusal = why_refused(error)
    if refusal is not None:
        return refusal
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
