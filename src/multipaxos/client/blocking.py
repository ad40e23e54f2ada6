"""
Does a client's network I/O and waiting on a blocking socket.

Such an I/O layer is called a *shell*; see :mod:`multipaxos.client.shell`.
"""

import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeAlias

from typing_extensions import override

from multipaxos.client.lookup import host_named
from multipaxos.client.servers import Endpoint
from multipaxos.client.shell import RECEIVE_BYTES, Shell
from multipaxos.system.clock import boot_seconds

Connect: TypeAlias = Callable[[Endpoint, float], socket.socket]
"""A function that opens a socket to a host and port within a timeout, or raises OSError."""


class BlockingShell(Shell):
    """A client's blocking I/O layer. Its coroutines block the calling thread and never suspend."""

    def __init__(
        self,
        connect: Connect = socket.create_connection,
        *,
        seconds: Callable[[], float] = boot_seconds,
    ) -> None:
        """Start without a connection."""
        self._connect = open_in_time if connect is socket.create_connection else connect
        self._in_use = threading.Lock()
        """Held while a thread uses the socket, so that no other thread closes it meanwhile."""
        super().__init__(seconds=seconds)

    def __del__(self) -> None:
        """Close the connection if the shell is garbage collected while it is open."""
        self.disconnect()

    @override
    def close(self) -> None:
        self._closed.set()
        if (connection := self._connection) is not None:
            # Shut the socket down, to wake any thread that is waiting for a reply. That thread then
            # closes the socket. If we closed the socket under that thread, the thread might go on
            # using a descriptor that had been reassigned to another file.
            with suppress(OSError):
                # Call the plain socket's shutdown. A TLS socket's own method would drop its TLS
                # state first, and a thread that writes meanwhile would send plain text.
                socket.socket.shutdown(connection, socket.SHUT_RDWR)
        if self._in_use.acquire(blocking=False):
            self.disconnect()
            self._in_use.release()

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._in_use = threading.Lock()
        # Close the child's copy of the socket, without a shutdown, so that the parent's connection
        # stays open.
        self.disconnect()

    @override
    def is_open(self) -> bool:
        with self._in_use:
            # No reply is due between requests. So if the socket is readable, the server has closed
            # the connection.
            if self._connection is not None and _is_readable(self._connection):
                self.disconnect()
        return self._connection is not None

    @override
    def new_event(self) -> threading.Event:
        return threading.Event()

    @override
    async def wait(self, event: threading.Event, seconds: float) -> None:
        event.wait(min(seconds, threading.TIMEOUT_MAX))

    @override
    async def _dial(self, server: Endpoint, seconds: float) -> socket.socket:
        opened = self._connect(server, seconds)
        # Turn off Nagle's algorithm. Each request is sent in one piece and then waits for its
        # reply, so delaying it gains nothing.
        with suppress(OSError):
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return opened

    @override
    async def _write(self, connection: socket.socket, request: bytes, seconds: float) -> None:
        with self._in_use:
            connection.settimeout(seconds)
            connection.sendall(request)

    @override
    async def _read(self, connection: socket.socket, seconds: float) -> bytes:
        with self._in_use:
            connection.settimeout(seconds)
            received = connection.recv(RECEIVE_BYTES)
        if self._closed.is_set():
            self.disconnect()
        return received

    @override
    def _hang_up(self, connection: socket.socket) -> None:
        connection.close()


def open_in_time(server: Endpoint, seconds: float) -> socket.socket:
    """
    Return a connection to *server*. Raises OSError if that takes longer than *seconds*.

    Unlike the timeout of :func:`socket.create_connection`, this limit includes the DNS lookup,
    which can be very slow when the network fails.
    """
    deadline = boot_seconds() + seconds
    host = host_named(server[0])
    lookup, patience = host.look_up()
    with suppress(TimeoutError):
        lookup.result(min(seconds, patience))
    addresses = host.addresses()
    failure: OSError = TimeoutError()
    while addresses and (left := deadline - boot_seconds()) > 0:
        share = left / len(addresses)
        try:
            return socket.create_connection((addresses.pop(0), server[1]), share)
        except OSError as error:
            failure = error
    raise failure


def _is_readable(connected: socket.socket) -> bool:
    # Prefer poll, because select fails for descriptors above 1,023. Windows has no poll, so use
    # select there.
    if not hasattr(select, "poll"):
        return bool(select.select([connected], [], [], 0)[0])
    waiting = select.poll()
    waiting.register(connected, select.POLLIN)
    return bool(waiting.poll(0))
