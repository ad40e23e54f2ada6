"""
Framing for TCP: each message is prefixed with its length in four big-endian bytes.

Twisted's Int32StringReceiver reads the same format. It is not used, because it copies its whole
buffer for each chunk that arrives: a 64 MiB frame would block the server for 15 seconds.
"""

import struct
from io import BytesIO

from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.peers.encryption import ENCRYPTION_OVERHEAD_BYTES
from multipaxos.thresholds import LARGE_MESSAGE_BYTES

DATAGRAM_BYTES_MAX = 65_507
"""The largest UDP payload over IPv4: 65,535 bytes minus the IP (20) and UDP (8) headers."""
UNFRAGMENTED_BYTES = 1232
"""The largest UDP payload that an MTU of 1280 carries whole, after the IPv6 and UDP headers."""

ACK_BYTE = b"\x06"
"""
The byte that a receiver periodically sends back while a known peer's messages arrive.

An open connection proves nothing, because a firewall or a proxy may pass only the handshake.
"""

MESSAGE_BYTES_MAX = 96 * 2**20
"""
The maximum size of a message in bytes, before encryption.

A message can carry a copy of a server's state, which includes the results that are remembered for
each client. The limit leaves room for one value of the largest allowed size, plus a result of the
largest allowed size for every client.
"""

FRAME_BYTES_MAX = MESSAGE_BYTES_MAX + ENCRYPTION_OVERHEAD_BYTES

_LENGTH = struct.Struct("!I")


def length_prefix(message: bytes) -> bytes:
    """Return the length prefix for *message*."""
    assert len(message) <= FRAME_BYTES_MAX
    return _LENGTH.pack(len(message))


class FrameReader:
    """
    Splits a byte stream into messages.

    Memory grows with the bytes received, not with the announced length.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()
        """The bytes that have been received and not consumed yet."""
        self._large_buffer = BytesIO()
        """
        The part of a large message that has arrived so far.

        It has a buffer of its own, so that the complete message can be returned without copying it.
        """

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes that were received but not yet returned in a message."""
        return len(self._buffer) + self._large_buffer.tell()

    @property
    def announced_bytes(self) -> int:
        """The length of the next message; 0 until that is known."""
        if len(self._buffer) < _LENGTH.size:
            return 0
        length: int = _LENGTH.unpack_from(self._buffer)[0]
        return length

    def feed(self, received: bytes) -> None:
        """Add the bytes that were *received*."""
        self._buffer += received

    def next_message(self) -> bytes | None:
        """
        Return the next message, or None if it has not arrived completely yet.

        Raises MalformedDatagramError if a length prefix exceeds FRAME_BYTES_MAX. The rest of the
        stream is then unreadable.
        """
        if len(self._buffer) < _LENGTH.size:
            return None
        length = self.announced_bytes
        if length > FRAME_BYTES_MAX:
            raise MalformedDatagramError(f"a frame of {length} bytes, more than {FRAME_BYTES_MAX}")
        if length > LARGE_MESSAGE_BYTES:
            return self._next_large_message(length)
        end = _LENGTH.size + length
        if len(self._buffer) < end:
            return None
        with memoryview(self._buffer) as view:
            message = bytes(view[_LENGTH.size : end])
        del self._buffer[:end]
        return message

    def _next_large_message(self, length: int) -> bytes | None:
        missing_bytes = length - self._large_buffer.tell()
        body_range = slice(_LENGTH.size, _LENGTH.size + missing_bytes)
        self._large_buffer.write(self._buffer[body_range])
        del self._buffer[body_range]
        if self._large_buffer.tell() < length:
            return None
        del self._buffer[: _LENGTH.size]
        message = self._large_buffer.getvalue()
        self._large_buffer = BytesIO()
        return message
