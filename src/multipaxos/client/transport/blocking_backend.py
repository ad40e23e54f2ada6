"""Does a client's network I/O and waiting on a blocking socket."""

import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeAlias

from typing_extensions import override

from multipaxos.client.discovery.dns_cache import cached_host
from multipaxos.client.servers import Endpoint
from multipaxos.client.transport.backend import RECEIVE_BYTES, IOBackend
from multipaxos.system.clock import boot_seconds

Connect: TypeAlias = Callable[[Endpoint, float], socket.socket]
"""A function that opens a socket to a host and port within a timeout, or raises OSError."""


class BlockingBackend(IOBackend):
    """A client's blocking I/O layer. Its coroutines block the calling thread and never suspend."""

    def __init__(
        self,
        connect: Connect = socket.create_connection,
        *,
        clock: Callable[[], float] = boot_seconds,  # The monotonic time since boot.
    ) -> None:
        self._connect = connect_with_timeout if connect is socket.create_connection else connect
        self._socket_lock = threading.Lock()
        """Held while a thread uses the socket, so that no other thread closes it meanwhile."""
        super().__init__(clock=clock)

    def __del__(self) -> None:
        """Close the connection if the backend is garbage collected while it is open."""
        try:  # noqa: SIM105 - while Python exits, this module's names may be gone
            self.disconnect()
        except AttributeError:
            pass  # So may those of gevent. The socket then ends with the process.

    @override
    def close(self) -> None:
        self._closed.set()
        if (connection := self._connection) is not None:
            # Shut the socket down, to wake any thread that is waiting for a reply. That thread then
            # closes the socket. If we closed the socket under that thread, the thread might keep
            # using a descriptor that had been reassigned to another file.
            with suppress(OSError):
                # Call the plain socket's shutdown. A TLS socket's own method would drop its TLS
                # state first, and a thread that writes meanwhile would send plain text.
                socket.socket.shutdown(connection, socket.SHUT_RDWR)
        if self._socket_lock.acquire(blocking=False):
            self.disconnect()
            self._socket_lock.release()

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._socket_lock = threading.Lock()
        # Close the child's copy of the socket, without a shutdown, so that the parent's connection
        # stays open.
        self.disconnect()

    @override
    def is_open(self) -> bool:
        with self._socket_lock:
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
        connection = self._connect(server, seconds)
        # Turn off Nagle's algorithm. Each request is sent in one piece and then waits for its
        # reply, so delaying it gains nothing.
        with suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    @override
    async def _write(self, connection: socket.socket, request: bytes, seconds: float) -> None:
        with self._socket_lock:
            connection.settimeout(seconds)
            connection.sendall(request)

    @override
    async def _read(self, connection: socket.socket, seconds: float) -> bytes:
        with self._socket_lock:
            connection.settimeout(seconds)
            received = connection.recv(RECEIVE_BYTES)
        if self._closed.is_set():
            self.disconnect()
        return received

    @override
    def _close_connection(self, connection: socket.socket) -> None:
        connection.close()


def connect_with_timeout(server: Endpoint, seconds: float) -> socket.socket:
    """
    Return a connection to *server*. Raises OSError if that takes longer than *seconds*.

    Unlike the timeout of :func:`socket.create_connection`, this limit includes the DNS lookup,
    which can be very slow when the network fails.
    """
    deadline = boot_seconds() + seconds
    host_name, port = server
    host = cached_host(host_name)
    lookup_future, lookup_wait_seconds = host.start_lookup()
    with suppress(TimeoutError):
        lookup_future.result(min(seconds, lookup_wait_seconds))
    addresses = host.addresses()
    failure: OSError = TimeoutError()
    while addresses:
        seconds_left = deadline - boot_seconds()
        if seconds_left <= 0:
            break
        attempt_seconds = seconds_left / len(addresses)
        try:
            return socket.create_connection((addresses.pop(0), port), attempt_seconds)
        except OSError as error:
            failure = error
    raise failure


def _is_readable(connection: socket.socket) -> bool:
    # Prefer poll, because select fails for descriptors above 1,023. Windows has no poll, so use
    # select there.
    if not hasattr(select, "poll"):
        readable, _, _ = select.select([connection], [], [], 0)
        return bool(readable)
    poller = select.poll()
    poller.register(connection, select.POLLIN)
    return bool(poller.poll(0))
