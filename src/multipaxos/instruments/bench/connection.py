"""One benchmark client: a connection, its requests in flight, and the poller that it waits on."""

import errno
import os
import select
import socket
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle, islice
from time import monotonic_ns
from typing import Any

import hiredis

from multipaxos.instruments.bench.credentials import BenchCredentials
from multipaxos.instruments.bench.plan import Endpoint
from multipaxos.instruments.bench.reply_stats import ReplyStats
from multipaxos.instruments.bench.requests import OK_REPLY, RequestBatch
from multipaxos.system.calls import optional_call

READABLE = select.POLLIN
WRITABLE = select.POLLOUT
"""The events have the same numbers in ``epoll``."""


def make_poller(seconds: float) -> tuple[Any, float]:
    """Return a polling object, and the timeout of *seconds* in the unit that it takes."""
    if hasattr(select, "epoll"):
        return select.epoll(), seconds
    return select.poll(), seconds * 1000


RECEIVE_BYTES_MIN = 512
RECEIVE_BYTES_MAX = 1 << 20

Address = tuple[socket.AddressFamily, Any, str]
"""A server's address family, socket address and host name."""


def resolve_address(endpoint: Endpoint) -> Address:
    """Resolve *endpoint*, or raise an OSError that names the host."""
    host, port = endpoint
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    except OSError as error:
        raise OSError(f"cannot find {host}: {error.strerror}") from error
    return family, address, host


class Connection:
    """
    A client that sends the next of its request *batches* when the previous batch is answered.

    Normally a batch costs one ``recv``, one comparison and one ``send``.
    """

    def __init__(
        self,
        number: int,
        addresses: Sequence[Address],
        batches: Sequence[RequestBatch],
        stats: ReplyStats,
        poller: Any,
        credentials: BenchCredentials,
    ) -> None:
        """Create client *number*, which determines its first address and *batches* position."""
        self.number = number
        self.batch: RequestBatch | None = None
        """The batch in flight, if any."""
        self.replies_received = 0
        """How many replies to the batch in flight have arrived."""
        self.is_open = False
        self._addresses = islice(cycle(addresses), number % len(addresses), None)
        # Each client starts at a different position and wraps around. 97 is an arbitrary prime.
        self._batches = islice(cycle(batches), number * 97 % len(batches), None)
        self._stats = stats
        self._poller = poller
        self._credentials = credentials
        self._unsent = memoryview(b"")
        self._socket: Any = None
        self._descriptor: int | None = None
        self._host = ""
        self._reader: hiredis.Reader = hiredis.Reader()
        self._sent_at_ns = 0
        """When the batch in flight was sent."""
        largest = max(len(batch.expected or b"") for batch in batches)
        self._receive_bytes = min(max(largest, RECEIVE_BYTES_MIN), RECEIVE_BYTES_MAX)

    # -- the connection ----------------------------------------------------------------------------

    def open(self) -> int:
        """Start connecting to the next address; return the file descriptor."""
        family, address, self._host = next(self._addresses)
        self._socket = socket.socket(family, socket.SOCK_STREAM)
        self._socket.settimeout(0)
        with optional_call:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        error = self._socket.connect_ex(address)
        if error not in (0, errno.EINPROGRESS):
            raise OSError(error, os.strerror(error))
        self._reader = hiredis.Reader()
        self._poller.register(self._socket, READABLE | WRITABLE)
        descriptor: int = self._socket.fileno()
        self._descriptor = descriptor
        return descriptor

    def close(self) -> None:
        """Close the connection; requests in flight are counted as having an unknown outcome."""
        if self.batch is not None:
            self._stats.unknown += self.batch.size - self.replies_received
        self.batch = None
        self.is_open = False
        if self._descriptor is not None:
            # A failed TLS handshake has closed the socket, and epoll has then forgotten it.
            with suppress(OSError):
                self._poller.unregister(self._descriptor)
            self._descriptor = None
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def finish_opening(self) -> None:
        """Complete the connection, or raise OSError if it failed."""
        error = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            raise OSError(error, os.strerror(error))
        self._socket = self._credentials.handshake(self._socket, self._host)
        self._socket.settimeout(0)
        self.is_open = True
        self._poller.modify(self._socket, READABLE)

    # -- requests ----------------------------------------------------------------------------------

    def send_next(self, now: int) -> None:
        """Send the next batch. Raises OSError if the connection is lost."""
        self.batch = batch = next(self._batches)
        self.replies_received = 0
        self._sent_at_ns = now
        request = batch.request
        try:
            sent = self._socket.send(request)
        except BlockingIOError:
            sent = 0
        if sent < len(request):
            self._unsent = memoryview(request)[sent:]
            self._poller.modify(self._socket, READABLE | WRITABLE)

    def send_rest(self) -> None:
        """Continue a partial send."""
        try:
            sent = self._socket.send(self._unsent)
        except BlockingIOError:
            return
        self._unsent = self._unsent[sent:]
        if not self._unsent:
            self._poller.modify(self._socket, READABLE)

    def receive(self) -> int:
        """Read replies; return the current time if the batch is complete, otherwise 0."""
        try:
            data = self._socket.recv(self._receive_bytes)
        except BlockingIOError:
            return 0  # With TLS, the bytes may not contain application data yet.
        now = monotonic_ns()
        batch = self.batch
        if batch is not None and data == batch.expected and not self.replies_received:
            stats = self._stats
            stats.times.append(now)
            stats.latencies.append(now - self._sent_at_ns)
            stats.sizes.append(batch.reads + batch.writes)
            stats.reads += batch.reads
            stats.writes += batch.writes
            self.batch = None
            return now
        if not data:
            raise ConnectionResetError(errno.ECONNRESET, "the server closed the connection")
        return self._receive_in_parts(data, now)

    def _receive_in_parts(self, data: bytes, now: int) -> int:
        """Handle partial or unexpected replies: the slow path."""
        self._reader.feed(data)
        correct_replies = 0
        while (reply := self._reader.gets()) is not False:
            correct_replies += self._count_reply(reply)
        if correct_replies:
            self._stats.times.append(now)
            self._stats.latencies.append(now - self._sent_at_ns)
            self._stats.sizes.append(correct_replies)
        if self.batch is None or self.replies_received < self.batch.size:
            return 0
        self.batch = None
        return now

    def _count_reply(self, reply: Any) -> bool:
        """Count *reply*; return whether it is correct."""
        batch = self.batch
        if batch is None or self.replies_received == batch.size:
            self._stats.record_error("a reply that nobody asked for")
            return False
        index = self.replies_received
        self.replies_received += 1
        if isinstance(reply, hiredis.ReplyError):
            self._stats.record_error(str(reply))
            return False
        if batch.replies is None:  # A batch of INCRs, whose replies are not known in advance.
            self._stats.increments_by_client[self.number] += 1
        elif reply != batch.replies[index]:
            self._stats.record_error(
                f"a wrong reply: {reply!r:.40} for {batch.replies[index]!r:.40}"
            )
            return False
        if batch.replies is None or reply == OK_REPLY:
            self._stats.writes += 1
        else:
            self._stats.reads += 1
        return True
