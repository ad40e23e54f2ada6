"""Tells which files have a server's data, in a directory that other programs may use too."""

from contextlib import suppress
from io import BytesIO
from pathlib import Path

from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.base import LOG_SUFFIX, STATE_FILE_SUFFIXES, CorruptStateError
from multipaxos.runtime.storage.directory_lock import parse_lock_file
from multipaxos.runtime.storage.log_format import has_links, read_header
from multipaxos.runtime.storage.records import read_records

HEADER_BYTES_MAX = 64 * 1024
_READ_ERRORS = (OSError, CorruptStateError, MalformedDatagramError, StorageError)


def find_other_state(directory: Path, uid: str) -> Path | None:
    """Return a file in *directory* with the data of another server than *uid*, if any."""
    for suffix in STATE_FILE_SUFFIXES:
        for path in sorted(directory.glob(f"*{suffix}")):
            with suppress(*_READ_ERRORS):
                if path.stem != uid and path.is_file() and _is_state(path) and not is_empty(path):
                    return path
    return None


def is_empty(path: Path) -> bool:
    """Return whether *path* is certainly the state of a server that has never known a chain."""
    with suppress(*_READ_ERRORS), path.open("rb") as file:
        return path.suffix == LOG_SUFFIX and not has_links(read_records(file), path)
    return False


def _is_state(path: Path) -> bool:
    """Return whether the server that *path* is named after has saved its state there."""
    if path.suffix == LOG_SUFFIX:
        return read_header(read_records(BytesIO(_start_of(path))), path).uid == path.stem
    # Opening a database would change it, so the lock file must tell.
    _, saves = parse_lock_file(_start_of(path.with_suffix(".lock")))
    return saves > 0


def _start_of(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(HEADER_BYTES_MAX)
