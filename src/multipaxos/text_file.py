"""Reads users' text files, which may have a byte-order mark, be compressed, or be a pipe."""

import bz2
import gzip
import io
import lzma
import os
import re
import sys
import zlib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import webencodings

from multipaxos.errors import MultipaxosError

STANDARD_INPUT = Path("-")
"""Names standard input, as in most commands; a file of that name is ``$PWD/-``."""

DECOMPRESSED_BYTES_MAX = 128 * 2**20
"""
The most that a compressed file may hold, so that a small file cannot fill the memory. Checking a
server's event trace of that length takes about 1 GB.
"""

_DECOMPRESSORS: Mapping[bytes, Callable[[Any], Any]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ\0": lzma.open,
}


class TextFileError(MultipaxosError, ValueError):
    """The file is not text, or is too large; the message says why, without the file's name."""


def user_path(name: Path | str, directory: Path = Path()) -> Path:
    """
    Return the path that a user means by *name*, relative to *directory*.

    A leading ``~`` is the home directory, unless the path exists as it is written. Earlier
    versions took it literally, and the state that they stored there must still be found.
    """
    literal = directory / name
    if os.path.lexists(literal):
        return literal
    # Unlike Path.expanduser, this leaves "~draft.txt" alone if there is no such user.
    return directory / os.path.expanduser(name)  # noqa: PTH111


def error_with_path(path: Path, error: Exception) -> str:
    """Return *error* with its file: ``run.txt, line 3: ...``, or ``run.txt: it is empty``."""
    message = str(error)
    if message.startswith("line "):
        return f"{path}, {message}"
    return f"{path}: {message}"


def decode_text(content: bytes) -> str:
    r"""
    Return the text in *content*, with ``\n`` as its line ending. Raises TextFileError.

    It is UTF-8, unless a byte-order mark says that it is UTF-16.
    """
    text: str
    try:
        text, _ = webencodings.decode(content, "utf-8", errors="strict")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise TextFileError(
            f"line {line}: byte 0x{error.object[error.start]:02X} is not "
            f"{error.encoding.upper()}: save the file as UTF-8"
        ) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_text(path: Path, *, bytes_max: int | None = None, size: int = -1) -> str:
    """
    Return the text of the file at *path*, which may be compressed by gzip, bzip2 or xz.

    ``-`` is standard input. Of a growing file, only the first *size* bytes are read. Raises
    TextFileError if the file is not text or has more than *bytes_max* bytes, and OSError if it
    cannot be read.
    """
    if bytes_max is not None and (size < 0 or size > bytes_max):
        size = bytes_max + 1  # One more byte shows that the file is too long.
    content = _read_bytes(path, size)
    _check_length(content, bytes_max)
    content = _decompress(content)
    _check_length(content, bytes_max)
    return decode_text(content)


def read_lines(path: Path, *, bytes_max: int | None = None, size: int = -1) -> Iterator[str]:
    """Yield the lines of :func:`read_text`, with their line endings."""
    for line in re.finditer(r".*\n|.+", read_text(path, bytes_max=bytes_max, size=size)):
        yield line[0]


def _read_bytes(path: Path, size: int) -> bytes:
    if path != STANDARD_INPUT:
        with path.open("rb") as file:
            return file.read(size)
    if sys.stdin is None:
        raise TextFileError("standard input is closed")
    return sys.stdin.buffer.read(size)


def _decompress(content: bytes) -> bytes:
    magic = next(filter(content.startswith, _DECOMPRESSORS), None)
    if magic is None:
        return content
    try:
        with _DECOMPRESSORS[magic](io.BytesIO(content)) as file:
            unpacked: bytes = file.read(DECOMPRESSED_BYTES_MAX + 1)
    except (EOFError, OSError, zlib.error, lzma.LZMAError) as error:
        raise TextFileError(f"it is compressed, and damaged or cut off: {error}") from error
    _check_length(unpacked, DECOMPRESSED_BYTES_MAX, advice=": unpack it first")
    return unpacked


def _check_length(content: bytes, bytes_max: int | None, advice: str = "") -> None:
    if bytes_max is not None and len(content) > bytes_max:
        raise TextFileError(f"it has more than {bytes_max:,} bytes{advice}")
