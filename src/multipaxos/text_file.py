"""
Reads users' text files, which may have a byte-order mark, be UTF-16 or compressed, or be a pipe.

Commands read every file from a user through this module, and only once: a pipe cannot be read
again.
"""

import bz2
import codecs
import gzip
import io
import lzma
import os
import sys
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

from multipaxos.errors import MultipaxosError

STANDARD_INPUT = Path("-")
"""Names standard input, as in most commands; a file of that name is ``$PWD/-``."""

DECOMPRESSED_CHARACTERS_MAX = 128 * 2**20
"""
The most characters that a compressed file may hold, so that a small file cannot fill the memory.
Checking a server's event trace of that length takes about 1 GB.
"""

T = TypeVar("T")

_DECOMPRESSORS: Mapping[bytes, Callable[[Any], Any]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ\0": lzma.open,
}
_UNSUPPORTED_COMPRESSIONS = {b"\x28\xb5\x2f\xfd": "zstd", b"PK\x03\x04": "zip"}
ENCODINGS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",  # Before UTF-16, whose mark it begins with.
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
"""The encoding that each byte-order mark stands for."""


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


def read_text(path: Path, *, length_max: int | None = None) -> str:
    """Return all of the file at *path*, read as by :func:`read_lines`."""
    return "".join(read_lines(path, length_max=length_max))


def read_lines(
    path: Path, *, length_max: int | None = None, size: int | None = None
) -> Iterator[str]:
    r"""
    Yield the lines of the text file at *path*; each but perhaps the last one ends with ``\n``.

    ``-`` is standard input. Files compressed by gzip, bzip2 or xz are unpacked. Of a growing file,
    only the first *size* bytes are read. Raises TextFileError if the file is not text or has more
    than *length_max* characters, and OSError if it cannot be read.
    """
    with _open(path, size) as file:
        decompress = _match_magic_bytes(file, _DECOMPRESSORS)
        if decompress is None:
            yield from _decode_lines(file, length_max)
            return
        with decompress(file) as decompressed:
            try:
                if length_max is None or length_max > DECOMPRESSED_CHARACTERS_MAX:
                    yield from _decode_lines(
                        decompressed, DECOMPRESSED_CHARACTERS_MAX, advice=": unpack it first"
                    )
                else:
                    yield from _decode_lines(decompressed, length_max)
            except (EOFError, OSError, zlib.error, lzma.LZMAError) as error:
                if isinstance(error, OSError) and error.errno is not None:
                    raise  # A disk error, not damaged contents.
                raise TextFileError(f"it is compressed, and damaged or cut off: {error}") from error


def open_with_bom_detection(file: BinaryIO | bytes) -> io.TextIOWrapper:
    """
    Return the text in *file*, encoded as its byte-order mark says; without one it is UTF-8.

    A byte that cannot be decoded becomes a surrogate.
    """
    if isinstance(file, bytes):
        file = io.BufferedReader(io.BytesIO(file))
    encoding = _match_magic_bytes(file, ENCODINGS) or "utf-8"
    return io.TextIOWrapper(file, encoding, errors="surrogateescape")


def standard_input() -> io.BufferedReader:
    """Return standard input as bytes. Raises TextFileError if it is closed."""
    if sys.stdin is None:
        raise TextFileError("standard input is closed")
    buffer: Any = sys.stdin.buffer
    # A program may have replaced sys.stdin.
    return buffer if isinstance(buffer, io.BufferedReader) else io.BufferedReader(buffer)


@contextmanager
def _open(path: Path, size: int | None) -> Iterator[BinaryIO]:
    if path == STANDARD_INPUT:
        yield standard_input()
        return
    with path.open("rb") as file:
        if size is None:
            yield file
        else:
            yield io.BufferedReader(io.BytesIO(file.read(size)))


def _match_magic_bytes(file: BinaryIO, by_magic: Mapping[bytes, T]) -> T | None:
    """Return the value in *by_magic* for the magic bytes that *file* begins with, if any."""
    assert isinstance(file, io.BufferedReader | gzip.GzipFile | bz2.BZ2File | lzma.LZMAFile)
    head = file.peek(max(map(len, by_magic)))
    return next((value for magic, value in by_magic.items() if head.startswith(magic)), None)


def _decode_lines(file: BinaryIO, length_max: int | None, *, advice: str = "") -> Iterator[str]:
    compression = _match_magic_bytes(file, _UNSUPPORTED_COMPRESSIONS)
    if compression is not None:
        raise TextFileError(f"it is compressed with {compression}: unpack it first")
    text = open_with_bom_detection(file)
    line_number = 0
    length = 0
    try:
        while True:
            # One character beyond the limit is enough to detect that the file is too long.
            read_limit = -1 if length_max is None else length_max - length + 1
            line = text.readline(read_limit)
            if not line:
                break
            line_number += 1
            length += len(line)
            if length_max is not None and length > length_max:
                raise TextFileError(f"it has more than {length_max:,} characters{advice}")
            if not line.isascii():
                _check_decoded(line, line_number)
            yield line
    except UnicodeDecodeError as error:
        raise TextFileError(f"it is damaged or cut off: {error}") from error
    finally:
        # Otherwise the wrapper would close the file, which may be standard input.
        text.detach()


def _check_decoded(line: str, number: int) -> None:
    try:
        line.encode()
    except UnicodeEncodeError as error:
        # "surrogateescape" stores an undecodable byte in the low bits of a surrogate.
        byte = ord(line[error.start]) & 0xFF
        raise TextFileError(
            f"line {number}: byte 0x{byte:02X} is not UTF-8: save the file as UTF-8"
        ) from error
