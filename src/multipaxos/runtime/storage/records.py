"""
Writes and reads an append-only file of records, and distinguishes torn writes from corruption.

A record is one line: the ASCII record separator, a checksum, the payload's length, the kind of
record, and the payload, which is JSON and so contains neither that separator nor a zero byte::

    <RS>5d1c09e2 0000003b save     {"link":5,"promised":[1,"A"],...}

The checksum is a CRC-32 that starts from the previous record's checksum, so a record is valid only
at its original position.

Like SQLite, the format assumes that an interrupted write leaves the surrounding bytes unchanged.
"""

import os
import re
from binascii import crc32
from collections.abc import Callable, Iterator
from typing import BinaryIO, TypeAlias

from multipaxos.runtime.storage.base import CorruptStateError
from multipaxos.runtime.storage.file_system import OpenFile
from multipaxos.thresholds import LARGE_MESSAGE_BYTES

Record: TypeAlias = tuple[bytes, bytes]
"""A record's kind, in up to eight letters, and its payload."""

SEPARATOR = b"\x1e"
HEADER_BYTES = 28
PREALLOCATE_BYTES = 2**20
"""
The most space that is preallocated after the last record, by writing zeros.

Syncing a record that overwrites those zeros takes half as long as syncing one that extends the
file, because no metadata changes.
"""
LARGE_RECORD_BYTES = 64 * 1024
"""A record above this size is appended directly, without preallocating the file."""

_HEADER_FORMAT = b"\x1e%08x %08x %-8b "
_HEADER_PATTERN = re.compile(rb"\x1e([0-9a-f]{8}) ([0-9a-f]{8}) ([a-z][a-z ]{7}) ")


class RecordWriter:
    """Appends records to a new *file*."""

    def __init__(self, file: OpenFile) -> None:
        self.file = file
        self.size = 0
        """The size of the records so far, without the preallocated zeros."""
        self._checksum = 0
        """The last record's checksum, which is the starting value for the next record's CRC."""
        self._last_offset = 0
        """Where the last record begins."""
        self._last_header = b""
        """The first bytes of the last record, which hold its checksum, length and kind."""
        self._preallocated_until = 0
        """Where the preallocated zeros end."""

    def append(self, kind: bytes, payload: bytes, *, preallocates: bool = False) -> None:
        """
        Write a record, which is not durable yet.

        If *preallocates* is true, space for later records may also be preallocated.
        """
        self._checksum = crc32(payload, crc32(kind, self._checksum))
        header = _HEADER_FORMAT % (self._checksum, len(payload), kind)
        # Use join() rather than % formatting, because join() releases the GIL for long bytes.
        record = b"".join((header, payload, b"\n"))
        self._last_offset = self.size
        self._last_header = header
        self.size += len(record)
        if (
            self.size > self._preallocated_until
            and preallocates
            and len(payload) < LARGE_RECORD_BYTES
        ):
            record += bytes(min(self.size, PREALLOCATE_BYTES))
            self._preallocated_until = self._last_offset + len(record)
        self.file.write(self._last_offset, record)

    def append_in_steps(self, kind: bytes, payload: bytes) -> Iterator[None]:
        """
        Write a record. If it is large, yield after each chunk.

        A large record is invalid until the end, because its checksum and length are written last.
        So use this method only for a new file that has not yet replaced the server's state file.
        """
        if len(payload) <= LARGE_MESSAGE_BYTES:
            self.append(kind, payload)
            return
        offset = self.size
        checksum = crc32(kind, self._checksum)
        # Write zeros in place of the record's header, because the checksum is not known yet.
        self.file.write(offset, bytes(HEADER_BYTES))
        self.size += HEADER_BYTES
        for start in range(0, len(payload), LARGE_MESSAGE_BYTES):
            chunk = payload[start : start + LARGE_MESSAGE_BYTES]
            self.file.write(self.size, chunk)
            self.size += len(chunk)
            checksum = crc32(chunk, checksum)
            yield
        self._last_offset = offset
        self._last_header = _HEADER_FORMAT % (checksum, len(payload), kind)
        self.file.write(offset, self._last_header)
        self.file.write(self.size, b"\n")
        self.size += 1
        self._checksum = checksum

    def is_at(self, path: str) -> bool:
        """Return whether this file is still at *path*, and still contains our latest record."""
        return (
            self.file.is_at(path)
            and self.file.read(self._last_offset, HEADER_BYTES) == self._last_header
        )


def read_records(
    file: BinaryIO, on_torn: Callable[[int], None] = lambda _: None
) -> Iterator[Record]:
    """
    Yield the records of *file*, or raise CorruptStateError.

    A last record that is *torn* (only partly written) is left out, and *on_torn* receives its size.
    """
    size = file.seek(0, os.SEEK_END)
    offset = checksum = file.seek(0)
    while header := _HEADER_PATTERN.fullmatch(file.read(HEADER_BYTES)):
        checksum_hex, length_hex, padded_kind = header.groups()
        kind = padded_kind.rstrip()
        length = int(length_hex, 16)
        payload = file.read(min(length, size))
        checksum = crc32(payload, crc32(kind, checksum))
        if checksum != int(checksum_hex, 16) or len(payload) != length or file.read(1) != b"\n":
            break
        yield kind, payload
        offset = file.tell()
    file.seek(offset)
    tail = file.read().rstrip(b"\0")
    if not _is_torn(tail):
        raise CorruptStateError(f"the record at byte {offset} is corrupt")
    if tail:
        on_torn(len(tail))


def _is_torn(tail: bytes) -> bool:
    """
    Return whether *tail*, the bytes after the last valid record, may be an interrupted write.

    Each record is synced before the next is begun, so only the last can be torn. Its missing
    sectors lie beyond the end of the file, or read as zeros. Anything else is damage to a record
    that was complete, and that other servers may rely on.
    """
    if SEPARATOR in tail[1:]:
        return False
    if b"\0" in tail:
        return True
    header = _HEADER_PATTERN.match(tail)
    if header:
        payload_length = int(header[2], 16)
        is_short = len(tail) <= HEADER_BYTES + payload_length
    else:
        is_short = len(tail) < HEADER_BYTES
    return is_short and not tail.endswith(b"\n")
