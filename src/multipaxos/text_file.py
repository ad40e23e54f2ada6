"""Reads users' text files, which may have a byte-order mark, be compressed, or be a pipe."""

import bz2
import gzip
import io
import lzma
import os
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from itertools import chain
from pathlib import Path
from typing import Any

import webencodings

from multipaxos.errors import MultipaxosError

STANDARD_INPUT = Path("-")
"""Names standard input, as in most commands; a file of that name is ``$PWD/-``."""

BLOCK_BYTES = 2**16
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
_MAGIC_BYTES_MAX = max(map(len, _DECOMPRESSORS))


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
    return "".join(_decode([content]))


def read_text(path: Path, *, bytes_max: int | None = None, size: int = -1) -> str:
    """
    Return the text of the file at *path*, which may be compressed by gzip, bzip2 or xz.

    ``-`` is standard input. Of a growing file, only the first *size* bytes are read. Raises
    TextFileError if the file is not text or has more than *bytes_max* bytes, and OSError if it
    cannot be read.
    """
    return "".join(read_lines(path, bytes_max=bytes_max, size=size))


def read_lines(path: Path, *, bytes_max: int | None = None, size: int = -1) -> Iterator[str]:
    """Yield the lines of :func:`read_text` as they arrive, with their line endings."""
    blocks = _limit(_read_blocks(path, size), bytes_max)
    line = io.StringIO()
    for text in _decode(_limit(_decompress(blocks), bytes_max)):
        *ends, rest = text.split("\n")
        for end in ends:
            yield f"{line.getvalue()}{end}\n"
            line = io.StringIO()
        line.write(rest)
    if line.tell():
        yield line.getvalue()


def _decode(blocks: Iterable[bytes]) -> Iterator[str]:
    newlines = io.IncrementalNewlineDecoder(None, translate=True)
    line = 1
    try:
        texts, _ = webencodings.iter_decode(blocks, "utf-8", errors="strict")
        for text in map(newlines.decode, texts):
            if line == 1 and "\0" in text.partition("\n")[0]:  # UTF-32 decodes like that.
                raise TextFileError("line 1 has a NUL character: save the file as UTF-8")
            line += text.count("\n")
            yield text
    except UnicodeDecodeError as error:
        line += error.object.count(b"\n", 0, error.start)
        raise TextFileError(
            f"line {line}: byte 0x{error.object[error.start]:02X} is not "
            f"{error.encoding.upper()}: save the file as UTF-8"
        ) from None
    yield newlines.decode("", final=True)


def _read_blocks(path: Path, size: int) -> Iterator[bytes]:
    if path == STANDARD_INPUT and sys.stdin is None:
        raise TextFileError("standard input is closed")
    file: Any
    with nullcontext(sys.stdin.buffer) if path == STANDARD_INPUT else path.open("rb") as file:
        bytes_left = sys.maxsize if size < 0 else size
        block = file.read(min(bytes_left, _MAGIC_BYTES_MAX))
        while block:
            yield block
            bytes_left -= len(block)
            block = file.read1(min(bytes_left, BLOCK_BYTES))


def _decompress(blocks: Iterator[bytes]) -> Iterator[bytes]:
    start = next(blocks, b"")
    magic = next(filter(start.startswith, _DECOMPRESSORS), None)
    if magic is None:
        return chain([start], blocks)
    packed = io.BytesIO(b"".join([start, *blocks]))
    try:
        with _DECOMPRESSORS[magic](packed) as file:
            unpacked: bytes = file.read(DECOMPRESSED_BYTES_MAX + 1)
    except (EOFError, OSError, zlib.error, lzma.LZMAError) as error:
        raise TextFileError(f"it is compressed, and damaged or cut off: {error}") from error
    return _limit([unpacked], DECOMPRESSED_BYTES_MAX, advice=": unpack it first")


def _limit(blocks: Iterable[bytes], bytes_max: int | None, advice: str = "") -> Iterator[bytes]:
    total_bytes = 0
    for block in blocks:
        total_bytes += len(block)
        if bytes_max is not None and total_bytes > bytes_max:
            raise TextFileError(f"it has more than {bytes_max:,} bytes{advice}")
        yield block
