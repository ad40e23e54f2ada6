"""Does a client's network I/O and waiting with asyncio streams."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import Any, TypeAlias, TypeVar

from typing_extensions import override

from multipaxos.client.discovery.dns_cache import cached_host
from multipaxos.client.servers import Endpoint
from multipaxos.client.transport.backend import RECEIVE_BYTES, IOBackend
from multipaxos.client.transport.tls_errors import is_tls_failure
from multipaxos.system.calls import optional_call
from multipaxos.system.forking import release_descriptor

A = TypeVar("A")

Streams: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]
ConnectStreams: TypeAlias = Callable[[Endpoint], Awaitable[Streams]]
"""A function that opens streams to a host and port, or raises OSError."""


async def connect_streams(server: Endpoint, **options: Any) -> Streams:
    """Open streams to *server*, with these *options* of :func:`asyncio.open_connection`."""
    host_name, port = server
    host = cached_host(host_name)
    lookup, wait_seconds = host.start_lookup()
    if not lookup.done():
        await none_on_timeout(wait_seconds, asyncio.wrap_future(lookup))
    *others, last = host.addresses()
    for address in others:
        try:
            return await asyncio.open_connection(sock=await _connect(address, port), **options)
        except OSError as error:
            if is_tls_failure(error):
                raise  # The server is reachable. An error at the next address would hide the cause.
    return await asyncio.open_connection(sock=await _connect(last, port), **options)


async def _connect(address: str, port: int) -> socket.socket:
    """Connect to an IP address. With a socket of its own, asyncio would insist on TCP_NODELAY."""
    family, *_, socket_address = socket.getaddrinfo(address, port, flags=socket.AI_NUMERICHOST)[0]
    connection = socket.socket(family)
    try:
        connection.setblocking(False)  # noqa: FBT003 - it takes no keyword
        with optional_call:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(connection, socket_address)
    except BaseException:
        connection.close()
        raise
    return connection


async def none_on_timeout(seconds: float, awaitable: Awaitable[A]) -> A | None:
    """Return the result of *awaitable*. If it takes over *seconds*, cancel it and return None."""
    timeout_seconds = None if seconds == inf else seconds
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_seconds):
            return await awaitable
    return None


class AsyncioBackend(IOBackend):
    """A client's network I/O layer for asyncio. Use it from one event loop at a time."""

    def __init__(self, connect: ConnectStreams) -> None:
        super().__init__()
        self._connect = connect
        self._loop: asyncio.AbstractEventLoop | None = None

    def __del__(self) -> None:
        """
        Have the event loop close the connection, if it is still open.

        The garbage collector may call this from any thread.
        """
        if self._connection is not None and self._loop is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self.disconnect)

    @override
    def after_fork(self) -> None:
        """Drop the connection: it belongs to the parent process, and so does its event loop."""
        super().after_fork()
        streams = self._connection
        self._connection = None
        if streams is None:
            return
        _, writer = streams
        raw_socket = writer.get_extra_info("socket")
        if raw_socket is not None:
            release_descriptor(raw_socket.fileno())

    @override
    def is_open(self) -> bool:
        self._bind_to_running_loop()
        if self._connection is None:
            return False
        reader, writer = self._connection
        return not (reader.at_eof() or writer.is_closing())

    @override
    async def pause(self, seconds: float) -> None:
        self._bind_to_running_loop()
        await super().pause(seconds)

    @override
    def new_event(self) -> asyncio.Event:
        return asyncio.Event()

    @override
    async def wait(self, event: asyncio.Event, seconds: float) -> None:
        await none_on_timeout(seconds, event.wait())

    @override
    async def _dial(self, server: Endpoint, seconds: float) -> Streams:
        self._bind_to_running_loop()
        async with asyncio.timeout(seconds):
            return await self._connect(server)

    @override
    async def _write(self, connection: Streams, request: bytes, seconds: float) -> None:
        _, writer = connection
        writer.write(request)
        # Most requests are sent immediately, and a timer would cost more than the write.
        if writer.transport.get_write_buffer_size():
            async with asyncio.timeout(seconds):
                await writer.drain()

    @override
    async def _read(self, connection: Streams, seconds: float) -> bytes:
        reader, _ = connection
        async with asyncio.timeout(seconds):
            return await reader.read(RECEIVE_BYTES)

    @override
    def _close_connection(self, connection: Streams) -> None:
        _, writer = connection
        with suppress(RuntimeError):  # Its loop is closed. The garbage collector closes the socket.
            if writer.get_extra_info("ssl_object") is None:
                writer.close()
            else:
                # Abort instead of closing. A clean TLS shutdown waits for the server's reply, and
                # the event loop may end before that reply arrives.
                writer.transport.abort()

    def _bind_to_running_loop(self) -> None:
        """Drop what belongs to an earlier event loop, as when each test has a loop of its own."""
        previous_loop = self._loop
        self._loop = asyncio.get_running_loop()
        if previous_loop not in (None, self._loop) and not self._closed.is_set():
            self.disconnect()
            self._closed = self.new_event()
