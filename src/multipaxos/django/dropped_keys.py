"""
Files in the replica's directory that name the keys of dropped writes, until those are deleted.

They outlast a process that exits during an outage. Each outage of each process has a file
``cache-DATABASE.dropped-RANDOM``, with one percent-encoded key on each line.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from secrets import SystemRandom, token_hex
from urllib.parse import quote_from_bytes, unquote_to_bytes

from multipaxos.client import Store
from multipaxos.django import options
from multipaxos.django.cache_eviction import PREFIX, delete_keys
from multipaxos.django.stores import join_now
from multipaxos.joining.directory import DROPPED_KEYS_FILE, refuse_root_in_foreign_directory

BYTES_MAX = 32 * 2**20
"""While the files are larger than this together, none is begun. The server needs the same disk."""


def _path(suffix: str) -> Path:
    directory = join_now().directory
    return directory / DROPPED_KEYS_FILE.format(database=options.databases()["cache"], id=suffix)


def left_files() -> list[Path]:
    """Return the files of all processes, including any that still run."""
    pattern = _path("*")
    try:
        return [*pattern.parent.glob(pattern.name)]
    except OSError:
        return []


def delete_listed_keys(cache_store: Store, paths: list[Path]) -> None:
    """Delete the keys that each of the files names, and then that file. Raises ClientError."""
    # After an outage, all processes do this at once. In random order, they repeat little work.
    for path in SystemRandom().sample(paths, len(paths)):
        with suppress(OSError):  # Another process may have been quicker.
            content = path.read_bytes()
            keys = map(unquote_to_bytes, content.split())
            delete_keys(cache_store, [key for key in keys if key.startswith(PREFIX)])
            if path.stat().st_size == len(content):  # Its process may still add keys.
                path.unlink()


class DroppedKeysFile:
    """The file of one outage. It is created with its first key."""

    def __init__(self) -> None:
        self.path = _path(token_hex(8))

    def append(self, keys: Iterable[bytes]) -> None:
        """Add *keys*. Raises OSError."""
        if not self.path.exists():
            refuse_root_in_foreign_directory(self.path.parent)
            if sum(map(_size_of, left_files())) > BYTES_MAX:
                raise OSError(f"{self.path.parent} has too many dropped keys already")
        # The line break comes first, so that a write cut short by a full disk spoils only itself.
        text = "".join(f"\n{quote_from_bytes(key, safe='/:')}" for key in keys)
        with open(self.path, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(text.encode())

    def remove(self) -> None:
        """Delete the file, once its keys are deleted."""
        with suppress(OSError):
            self.path.unlink()


def _size_of(path: Path) -> int:
    with suppress(OSError):
        return path.stat().st_size
    return 0
