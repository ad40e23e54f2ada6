r"""
The backup file format: JSON lines with a header, the *entries* (key-value pairs) and a checksum.

A backup holds the state after one link.

The first line is the header, the last is a checksum of all the others, and each line between holds
one entry. A backup contains no Paxos votes and no client sessions.

- The header gives the format's version (``multipaxos_backup``), the cluster's id (``chain``), and
  the last link that is included (``link``). If the backup was taken with ``--stale``, the rules
  include ``"possibly_behind": 1``.
- Each entry is ``[key, value]``. The entries are in no particular order. If the state machine has
  no keys, its whole state is one entry with the key ``null``.
- A binary value is ``\u0000mpx64:`` followed by its bytes in base64. In keys and older values, a
  byte that is not valid UTF-8 is the character U+10FF00 plus the byte's value. A key is in base64
  only if it begins with ``\u0000mpx64:`` itself.
- An expiring value is ``[value, expiry]``. The expiry and the header's ``time`` are the chain's
  time in microseconds. A third item may follow. If a client gave the expiry as a Unix time, the
  third item is that time in milliseconds. If the third item is a string, it names another key, with
  which this key expires.
- A key's version can follow in a list of its own: ``["ann", 7260000000, ["5f3a"]]``. If the key has
  no expiry of its own, the expiry is ``2**63 - 1``.
- A collection is a value that begins with ``\u0000mpx64:§``. A large collection also has pages,
  which are entries whose keys begin with ``\u0000mpx64:#``.
- A key or page of database 1 to 15 begins with ``\u0000mpx64:@`` and two digits.
"""

import gzip
import hashlib
import sys
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, Any

import msgspec
import webencodings

from multipaxos.machines import MACHINES
from multipaxos.machines.json_values import to_json_value
from multipaxos.machines.state_machine import State
from multipaxos.runtime.codec import wire
from multipaxos.runtime.codec.chunked_json import to_json
from multipaxos.system.memory import check_memory_to_decode, memory_limit_bytes

FORMAT = 1
"""The version of the backup format. A file with a higher version is always refused."""
OPTIONAL_FIELDS = "possibly_behind", "pages", "users_number", "users_digest"
POSSIBLY_BEHIND, PAGES, USERS_NUMBER, USERS_DIGEST = OPTIONAL_FIELDS
"""
The names of optional fields of the header. They are stored inside the header's dictionary
*rules*, because earlier releases accept unknown names only there.

"possibly_behind" marks a backup that was made without a majority of the servers.

"pages" is the number of entries that do not count as keys. A large list, hash or other collection
is split into parts, called pages, and each page has an entry of its own.

"users_number" and "users_digest" are the version and hash of the servers' file of user accounts. A
backup does not hold the accounts themselves, because whoever may read all keys may take a backup.
"""
HEADER_BYTES_MAX = 4096
GZIP_MAGIC = b"\x1f\x8b"
BLOCK_BYTES = 2**20
"""The number of bytes that are read from a backup file at a time."""
LINE_BYTES_MAX = 96 * 2**20
"""The maximum length of one line of a backup, in bytes. No server holds a longer value."""
LINE_MEMORY_FRACTION = 1 / 8
"""
The maximum length of one line of a backup, as a fraction of the RAM that this process may use.

It applies only to backups of user-defined state machines, and only if it allows longer lines than
LINE_BYTES_MAX does.
"""
TRAILING_LINES_MAX = 100
"""The most lines that may follow the entries: the one with the checksum, and blank ones."""

Entry = tuple[str | None, Any]
"""
A key and its value, as in ``["key","text"]``.

A state that has no keys is stored as a single such pair, whose key is null.
"""


class BackupError(Exception):
    """A file is not a complete, readable backup; the message says why."""


class BackupHeader(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """
    The first line of a backup file.

    ``{"multipaxos_backup":1,"taken_at":"2026-12-21T02:00:00Z","cluster":"main","chain":"…",
    "link":5123,"machine":"dictionary","version":2,"rules":{…},"time":7200000000,"entries":3}``

    *link* is the number of the last link that the backup includes. *machine* and *version* identify
    the state machine. *rules* holds the settings that all servers must share. *time* is the reading
    of the cluster's clock, in microseconds; expiry times are measured on that clock. *entries* is
    the number of lines between the header and the checksum.
    """

    multipaxos_backup: int
    taken_at: str
    cluster: wire.ClusterName
    chain: wire.Name
    link: wire.Integer
    machine: wire.Name
    version: int
    rules: dict[str, int]
    time: wire.Integer
    entries: wire.Integer

    @property
    def is_possibly_behind(self) -> bool:
        """Whether one server made the backup without a majority, so that it may lack writes."""
        return POSSIBLY_BEHIND in self.rules

    @property
    def key_count(self) -> int:
        """The number of Redis keys. A collection that spans many entries counts as one key."""
        return self.entries - self.rules.get(PAGES, 0)


class _Format(msgspec.Struct):
    """The header reduced to its format number, which every version of the header has."""

    multipaxos_backup: int


class _Trailer(msgspec.Struct, forbid_unknown_fields=True):
    """The last line: ``{"sha256":"…"}``."""

    sha256: str


_entry_decoder: msgspec.json.Decoder[Entry] = msgspec.json.Decoder(Entry)


def header_line(header: BackupHeader) -> bytes:
    """Return the first line of a backup file, which holds *header* as JSON."""
    return to_json(header) + b"\n"


def entry_lines(entries: list[tuple[str | None, State]]) -> bytes:
    """Encode *entries*, one key and value per line."""
    return b"".join([to_json((key, to_json_value(value))) + b"\n" for key, value in entries])


def trailer_line(sha256: str) -> bytes:
    """Return the last line, given the checksum of the preceding ones."""
    return to_json(_Trailer(sha256)) + b"\n"


@contextmanager
def open_backup(path: Path | None) -> Iterator["BackupReader"]:
    """
    Open the backup at *path*, which may be gzipped; None means standard input.

    Raises BackupError, and OSError if there is no such file.
    """
    with ExitStack() as stack:
        file: Any = sys.stdin.buffer if path is None else stack.enter_context(path.open("rb"))
        try:
            if file.peek(len(GZIP_MAGIC)).startswith(GZIP_MAGIC):
                file = stack.enter_context(gzip.open(file))
            yield BackupReader(file)
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise BackupError(f"it is truncated or damaged: {error}") from error
        except MemoryError:
            raise BackupError("it needs more memory than this process can get") from None


class BackupReader:
    """
    Reads and verifies a backup. It is known to be intact only once it has been read to the end.

    The size and the checksum are those of the file as it was written, even if an editor has since
    changed its encoding or its line endings.
    """

    def __init__(self, file: IO[bytes]) -> None:
        """Read the header; raise BackupError if it is invalid or of a newer format."""
        self._chunks = _utf8_chunks(file)
        first_line, newline, self._rest = next(self._chunks, b"").partition(b"\n")
        line = _strip_line_ends(first_line + newline)
        self.header = read_header(line[:HEADER_BYTES_MAX])
        self.bytes_read = len(line)
        self._hash = hashlib.sha256(line)

    def entries(self) -> Iterator[list[Entry]]:
        """Yield the entries in batches; damage raises BackupError, possibly only at the end."""
        count = 0
        last_line = b""
        for lines in self._whole_lines():
            # Hold back the last line that is not blank, since it may be the one with the checksum.
            # An editor may have added blank lines after it.
            text = last_line + lines
            last_line_start = text.rstrip(b"\n").rfind(b"\n") + 1
            block = text[:last_line_start]
            last_line = text[last_line_start:]
            self.bytes_read += len(block)
            self._hash.update(block)
            check_memory_to_decode(block)
            try:
                entries = _entry_decoder.decode_lines(block)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                raise BackupError(f"it is damaged: {error}") from error
            count += len(entries)
            yield entries
        self._check_trailer(last_line, count)

    def _whole_lines(self) -> Iterator[bytes]:
        """
        Yield the text after the header, in blocks of whole lines.

        Raises BackupError if there are too many lines, or if a line is too long.
        """
        bytes_max = LINE_BYTES_MAX
        if self.header.machine not in MACHINES:
            # Allow longer lines: a user's state machine without keys has its whole state in one
            # line.
            bytes_max = max(bytes_max, int(LINE_MEMORY_FRACTION * memory_limit_bytes()))
        lines_left = self.header.entries + TRAILING_LINES_MAX
        partial_line = bytearray()
        for chunk in chain((self._rest,), self._chunks):
            lines_left -= chunk.count(b"\n")
            if lines_left < 0:
                raise BackupError(f"it has more lines than its {self.header.entries} entries need")
            lines, newline, rest = chunk.rpartition(b"\n")
            if newline:
                yield _strip_line_ends(b"".join((partial_line, lines, newline)))
                partial_line.clear()
            partial_line += rest
            if len(partial_line) > bytes_max:
                raise BackupError(f"it has a line of more than {bytes_max // 2**20} MiB")
        yield bytes(partial_line)

    def _check_trailer(self, last_line: bytes, count: int) -> None:
        try:
            trailer = msgspec.json.decode(last_line, type=_Trailer)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise BackupError(
                "it is truncated: its last line, with the checksum, is missing"
            ) from None
        if trailer.sha256 != self._hash.hexdigest():
            raise BackupError("it is damaged: its checksum is wrong")
        if not last_line.endswith(b"\n"):
            raise BackupError("it lacks the line break at its end: add that, and nothing else")
        if count != self.header.entries:
            raise BackupError(f"it has {count} entries, but should have {self.header.entries}")
        self.bytes_read += len(last_line)


def _strip_line_ends(lines: bytes) -> bytes:
    """Return *lines* without the white space that an editor may have added to their ends."""
    if not any(space + b"\n" in lines for space in (b" ", b"\t", b"\r")):
        return lines
    return b"\n".join([line.rstrip(b" \t\r") for line in lines.split(b"\n")])


def _utf8_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield *file* in chunks of UTF-8, even if a shell or an editor has changed its encoding."""
    blocks = iter(partial(file.read, BLOCK_BYTES), b"")
    # An invalid byte is replaced, so the header or the checksum reports the damage.
    texts, _ = webencodings.iter_decode(blocks, "utf-8", errors="replace")
    return (text.encode() for text in texts)


def read_header(line: bytes) -> BackupHeader:
    """Parse a backup's first *line*, or raise BackupError."""
    try:
        version = msgspec.json.decode(line, type=_Format).multipaxos_backup
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise BackupError("it is not a multipaxos backup") from None
    if version > FORMAT:
        raise BackupError(
            f"it has format {version}, from a newer version of this program; this one reads format "
            f"{FORMAT}: use the newer version"
        )
    try:
        return msgspec.json.decode(line, type=BackupHeader)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BackupError(f"its first line is damaged: {error}") from None
