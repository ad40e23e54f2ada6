"""
Both ends of Valkey's replication protocol, to copy its writes to and from a Paxos-replicated log.

A replica sends ``PSYNC id offset``. The primary answers ``+CONTINUE`` and resumes the stream at
that offset, or it answers ``+FULLRESYNC id offset`` and first sends an RDB file.
"""

import asyncio
import hmac
import secrets
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, NamedTuple, NoReturn, Self

import hiredis

from multipaxos.client.wire import encode_resp
from multipaxos.valkey.errors import ValkeyError
from multipaxos.valkey.stored_format import CHUNK_BYTES

HANDSHAKE_BYTES_MAX = 4096


@contextmanager
def connection_errors() -> Iterator[None]:
    """Turn the errors of a connection to Valkey into ValkeyError."""
    try:
        yield
    except (OSError, EOFError) as error:
        raise ValkeyError(f"the connection to Valkey has failed: {error}") from error


def connect_to(path: Path) -> socket.socket:
    """
    Return a connection to the Unix socket at *path*, or raise OSError.

    If the listen backlog is full, asyncio's own method returns a socket that is not connected.
    """
    with socket.socket(socket.AF_UNIX) as unix_socket:
        unix_socket.setblocking(False)  # noqa: FBT003 - it takes no keyword
        unix_socket.connect(str(path))
        return socket.socket(fileno=unix_socket.detach())


class ReplicationConnection:
    """A connection with Valkey on which one side is a replica."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, *arguments: str | int) -> None:
        """Send a command, unless the connection has ended."""
        if not self.writer.is_closing():
            self.writer.write(encode_resp(*arguments))

    async def request(self, *arguments: str | int, expected: str) -> list[str]:
        """Send a command whose reply must begin with *expected*, and return the other fields."""
        self.send(*arguments)
        line = await self.read_line()
        first, *rest = line.split()
        if first != expected:
            raise ValkeyError(f"Valkey has answered {arguments[0]} with: {line}")
        return rest

    async def read_line(self) -> str:
        """Return the next line. A primary sends empty ones while it writes an RDB file."""
        with connection_errors():
            while not (line := (await self.reader.readuntil()).strip()):
                pass
        return line.decode(errors="replace")

    def close(self) -> None:
        """End the connection."""
        self.writer.transport.abort()


class ReplicationStream:
    """The replication stream that a primary Valkey has sent, and that is not in the log yet."""

    def __init__(self, connection: ReplicationConnection, offset: int) -> None:
        """Receive from *connection*, on which the stream continues after *offset*."""
        self._connection = connection
        self._received_offset = offset
        self._buffer = bytearray()
        self._has_grown = asyncio.Event()

    def __len__(self) -> int:
        return len(self._buffer)

    async def receive(self) -> NoReturn:
        """Fill the buffer. Raises ValkeyError when the connection ends."""
        with connection_errors():
            while received := await self._connection.reader.read(CHUNK_BYTES):
                self._buffer += received
                self._received_offset += len(received)
                self._has_grown.set()
                if b"GETACK" in received:
                    self.acknowledge()
        raise ValkeyError("Valkey has closed the replication link")

    async def take(self, size: int) -> bytes:
        """Remove and return the next *size* bytes."""
        while len(self._buffer) < size:
            self._has_grown.clear()
            await self._has_grown.wait()
        chunk = bytes(self._buffer[:size])
        del self._buffer[:size]
        return chunk

    def acknowledge(self) -> None:
        """Let ``WAIT`` count us as a replica. Its reply is still held until the log is durable."""
        self._connection.send("REPLCONF", "ACK", self._received_offset)


class RdbFile(NamedTuple):
    """The first *size* bytes of an open *file*."""

    file: IO[bytes]
    size: int

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the file."""
        self.file.seek(0)
        for start in range(0, self.size, CHUNK_BYTES):
            yield self.file.read(min(CHUNK_BYTES, self.size - start))
            await asyncio.sleep(0)


class RdbDownload:
    """An RDB file of *size* bytes that Valkey is sending, with all writes before *offset*."""

    def __init__(self, connection: ReplicationConnection, *, size: int, offset: int) -> None:
        self._connection = connection
        self.size = size
        self.offset = offset

    @classmethod
    async def request(cls, connection: ReplicationConnection) -> Self:
        """Let Valkey write the file, in a process of its own, and wait until it has."""
        try:
            await connection.request("REPLCONF", "rdb-only", 1, expected="+OK")
            _, offset = await connection.request("PSYNC", "?", -1, expected="+FULLRESYNC")
            size = await connection.read_line()
            if not size.removeprefix("$").isdecimal():
                raise ValkeyError(f"Valkey has sent no RDB file, but: {size}")  # noqa: TRY301
        except BaseException:
            connection.close()
            raise
        return cls(connection, size=int(size[1:]), offset=int(offset))

    async def save(self, file: IO[bytes]) -> RdbFile:
        """Write it into the empty *file*."""
        for start in range(0, self.size, CHUNK_BYTES):
            size = min(CHUNK_BYTES, self.size - start)
            with connection_errors():
                chunk = await self._connection.reader.readexactly(size)
            file.write(chunk)
        file.flush()
        return RdbFile(file, self.size)

    async def aclose(self) -> None:
        """End the connection."""
        self._connection.close()


class ReplicaFeed:
    """Poses as the primary of one Valkey. A replica connects by TCP, so it needs a password."""

    def __init__(self) -> None:
        self.id = secrets.token_hex(20)
        """The replication id. Any id will do, because this Valkey never has another primary."""
        self.password = secrets.token_hex(16)
        self._connection: asyncio.Future[ReplicationConnection] = (
            asyncio.get_running_loop().create_future()
        )

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer a new connection, and keep it if it logs in and asks for the stream."""
        with suppress(OSError, hiredis.ProtocolError):
            if await self._handshake(reader, writer) and not self._connection.done():
                self._connection.set_result(ReplicationConnection(reader, writer))
                return
        writer.transport.abort()

    async def connected(self) -> None:
        """Wait until Valkey has asked for the stream."""
        await asyncio.shield(self._connection)

    async def send(self, stream: bytes) -> None:
        """Send *stream*, and wait while Valkey is behind."""
        writer = self._connection.result().writer
        with connection_errors():
            writer.write(stream)
            await writer.drain()

    async def watch(self) -> NoReturn:
        """Discard Valkey's acknowledgements. Raises ValkeyError when it ends the connection."""
        connection = await asyncio.shield(self._connection)
        with connection_errors():
            while await connection.reader.read(CHUNK_BYTES):
                pass
        raise ValkeyError("Valkey has refused the snapshot or the log; its own message says why")

    def close(self) -> None:
        """End the connection, if there is one."""
        if self._connection.done():
            self._connection.result().close()

    async def _handshake(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        commands: Any = hiredis.Reader()
        is_authenticated = False
        size = 0
        while size < HANDSHAKE_BYTES_MAX and (received := await reader.read(HANDSHAKE_BYTES_MAX)):
            size += len(received)
            commands.feed(received)
            while (command := commands.gets()) is not False:
                match command:
                    case [b"PSYNC", *_]:
                        return is_authenticated
                    case [b"AUTH", bytes(password)]:
                        is_authenticated = hmac.compare_digest(password, self.password.encode())
                reply = b"+PONG\r\n" if command == [b"PING"] else b"+OK\r\n"
                writer.write(reply)
        return False
