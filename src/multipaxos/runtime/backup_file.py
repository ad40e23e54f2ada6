"""
The backup file format: a chain's state after one link, as JSON lines.

The first line is the header, the last is a checksum of all the others, and each line between holds
one entry of the state. A backup contains no votes and no client sessions.
"""

import gzip
import hashlib
import sys
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Any

import msgspec

from multipaxos.machines.state_machine import State
from multipaxos.machines.values import thaw
from multipaxos.runtime.codec import wire

FORMAT = 1
"""The version of the file's format. A newer one is refused, never guessed at."""
HEADER_BYTES_MAX = 4096
GZIP = b"\x1f\x8b"
BLOCK_BYTES = 2**20
"""The approximate size of each read."""

Line = tuple[str | None, Any]
"""``["key","text"]``: an entry; a state without keys is one line, with null for the key."""


class BackupError(Exception):
    """A file is not a complete, readable backup; the message says why."""


class Header(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """
    The first line.

    ``{"multipaxos_backup":1,"taken_at":"2026-12-21T02:00:00Z","cluster":"main","chain":"…",
    "link":5123,"machine":"dictionary","version":2,"rules":{…},"time":7200000000,"entries":3}``

    The backup holds the state after *link*. *version* is the state machine's version, and *rules*
    are the chain's rules. *time* is the chain's time in microseconds, which expiry times refer to.
    *entries* is the number of entry lines.
    """

    multipaxos_backup: int
    taken_at: str
    cluster: wire.Cluster
    chain: wire.Name
    link: wire.Integer
    machine: wire.Name
    version: int
    rules: dict[str, int]
    time: wire.Integer
    entries: wire.Integer


class _Format(msgspec.Struct):
    """The one field that every version of the header has."""

    multipaxos_backup: int


class _End(msgspec.Struct, forbid_unknown_fields=True):
    """The last line: ``{"sha256":"…"}``."""

    sha256: str


_encoder = msgspec.json.Encoder()
_lines: msgspec.json.Decoder[Line] = msgspec.json.Decoder(Line)


def header_line(header: Header) -> bytes:
    """Return the first line."""
    return _encoder.encode(header) + b"\n"


def entry_lines(entries: list[tuple[str | None, State]]) -> bytes:
    """Encode *entries*, one key and value per line."""
    plain = [(key, item if type(item) is str else thaw(item)) for key, item in entries]
    return _encoder.encode_lines(plain)


def end_line(sha256: str) -> bytes:
    """Return the last line, given the checksum of the preceding ones."""
    return _encoder.encode(_End(sha256)) + b"\n"


@contextmanager
def open_backup(path: Path | None) -> Iterator["BackupReader"]:
    """
    Open the backup at *path*, which may be gzipped; None means standard input.

    Raises BackupError, and OSError if there is no such file.
    """
    with ExitStack() as stack:
        file: Any = sys.stdin.buffer if path is None else stack.enter_context(path.open("rb"))
        try:
            if file.peek(len(GZIP)).startswith(GZIP):
                file = stack.enter_context(gzip.open(file))
            yield BackupReader(file)
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise BackupError(f"it is truncated or damaged: {error}") from error


class BackupReader:
    """
    Reads and verifies a backup. It is known to be intact only once it has been read to the end.

    State: the *header*, and the size and checksum of what has been read.
    """

    def __init__(self, file: IO[bytes]) -> None:
        """Read the header; raise BackupError if it is invalid or of a newer format."""
        self._file = file
        line = file.readline(HEADER_BYTES_MAX)
        self.header = read_header(line)
        self.bytes_read = len(line)
        self._hash = hashlib.sha256(line)

    def entries(self) -> Iterator[list[Line]]:
        """Yield the entries in batches; damage raises BackupError, possibly only at the end."""
        count, last = 0, b""
        while lines := self._file.readlines(BLOCK_BYTES):
            # Any line may be the last one.
            block, last = b"".join((last, *lines[:-1])), lines[-1]
            self._take(block)
            try:
                entries = _lines.decode_lines(block)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                raise BackupError(f"it is damaged: {error}") from error
            count += len(entries)
            yield entries
        self._check_end(last, count)

    def _take(self, block: bytes) -> None:
        self.bytes_read += len(block)
        self._hash.update(block)

    def _check_end(self, last: bytes, count: int) -> None:
        try:
            end = msgspec.json.decode(last, type=_End)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise BackupError(
                "it is truncated: its last line, with the checksum, is missing"
            ) from None
        if end.sha256 != self._hash.hexdigest() or not last.endswith(b"\n"):
            raise BackupError("it is damaged: its checksum is wrong")
        if count != self.header.entries:
            raise BackupError(f"it has {count} entries, but should have {self.header.entries}")
        self.bytes_read += len(last)


def read_header(line: bytes) -> Header:
    """Parse a backup's first *line*, or raise BackupError."""
    try:
        found = msgspec.json.decode(line, type=_Format).multipaxos_backup
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise BackupError("it is not a multipaxos backup") from None
    if found > FORMAT:
        raise BackupError(
            f"it has format {found}, from a newer version of this program; this one reads format "
            f"{FORMAT}: use the newer version"
        )
    try:
        return msgspec.json.decode(line, type=Header)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BackupError(f"its first line is damaged: {error}") from None
