"""
An in-memory file system that loses unsynced data when the power fails.

It stands in for :mod:`multipaxos.runtime.storage.file_system`, so that real storage code runs on
it. It is stricter than most file systems:

- Syncing a file does not make its directory entry durable.
- A power cut may keep the earlier unsynced changes to directory entries, and lose the later ones.
- As on Linux, if a sync fails, the next sync reports success without writing the lost data.
"""

import errno
import os
from collections.abc import Callable
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from random import Random

from typing_extensions import override

SECTOR_BYTES = 32
"""
The size of a sector, which a power cut keeps or loses as a whole. It is tiny, so that even a short
write spans several sectors and can be left half done.
"""


class _Content:
    """
    The content of a file, as processes see it and as it is on the disk.

    After a failed sync, later syncs do not write the data that was lost.
    """

    def __init__(self, cached: bytes = b"") -> None:
        self.cached = cached
        self.durable = cached
        self.has_failed_sync = False

    def sync(self, before_operation: Callable[[], None]) -> None:
        """
        Make the content durable, unless this sync or an earlier one fails.

        *before_operation* is called first, and raises OSError to simulate a failure.
        """
        try:
            before_operation()
        except OSError:
            self.has_failed_sync = True
            raise
        if not self.has_failed_sync:
            self.durable = self.cached

    def lose_power(self, surviving_fraction: float) -> str:
        """
        Simulate a power cut, and return a description of the loss (empty if there is none).

        A file with unsynced changes is truncated to *surviving_fraction* of its length.
        """
        self.has_failed_sync = False
        if self.cached == self.durable:
            return ""
        surviving_count = int(surviving_fraction * (len(self.cached) + 1))
        self.cached = self.durable = self.cached[:surviving_count]
        return "torn write" if surviving_count else "lost writes"


class _LogContent(_Content):
    """A file that is written in place. Its sectors reach the disk in any order."""

    @override
    def lose_power(self, surviving_fraction: float) -> str:
        """
        Simulate a power cut: keep only a random subset of the unsynced sectors.

        If the file has grown since the last sync, it may also be truncated, but not below its
        synced size. *surviving_fraction* serves only as the random seed.
        """
        self.has_failed_sync = False
        if self.cached == self.durable:
            return ""
        rng = Random(surviving_fraction)
        size = rng.choice([len(self.cached), rng.randint(len(self.durable), len(self.cached))])
        old = self.durable.ljust(size, b"\0")
        survival_probability = rng.choice([0.0, 0.5, 0.9, 1.0])
        sectors = []
        for offset in range(0, size, SECTOR_BYTES):
            source = self.cached if rng.random() < survival_probability else old
            sectors.append(source[offset : offset + SECTOR_BYTES])
        intact = self.cached
        self.cached = b"".join(sectors)[:size]
        self.durable = self.cached
        if self.cached == old:
            return "lost writes"
        return "" if self.cached == intact else "torn write"


class SimulatedFileSystem:
    """The files of one simulated disk, by path."""

    def __init__(self) -> None:
        self.before_operation: Callable[[], None] = lambda: None
        """Called before each change and each sync. It may raise an error or kill the process."""
        self.operation_count = 0
        self._files: dict[Path, _Content] = {}
        """The files by name, as processes see them."""
        self._durable_files: dict[Path, _Content] = {}
        """The files by name, as they would be after a power cut."""
        self._unsynced_entries: list[tuple[Path, _Content | None]] = []
        """
        The unsynced changes to directory entries, oldest first. Each is a path and the file that is
        now at that path, or None if the path was removed.
        """
        self._locked_paths: set[Path] = set()

    def prepare_directory(self, directory: Path) -> None:
        """Do nothing: directories are only names here, and have no owner."""

    def lock(self, path: Path) -> "SimulatedFile":
        """Lock the file at *path*. It is never synced, so a power cut may damage its content."""
        assert path not in self._locked_paths, "the disk is locked by one process at a time"
        self._locked_paths.add(path)
        content = self._files.get(path)
        if content is None:
            content = self._files[path] = self._durable_files[path] = _Content()
        return SimulatedFile(content, close=lambda: self._locked_paths.discard(path))

    def exists(self, path: Path) -> bool:
        """Return whether there is a file at *path*."""
        return path in self._files

    def resolve_symlink(self, path: Path) -> Path:
        """Return *path*, since there are no symbolic links here."""
        return path

    def read(self, path: Path) -> bytes:
        """Return the content of the file at *path*."""
        return self._find(path).cached

    def open_to_read(self, path: Path) -> BytesIO:
        """Open the file at *path*."""
        return BytesIO(self.read(path))

    def remove(self, path: Path) -> None:
        """Remove the file at *path*, if there is one."""
        if path in self._files:
            self._begin_operation()
            self._change_entry(path, None)

    def create(self, path: Path) -> "SimulatedFile":
        """Create a file at *path*, which must not exist, and keep it open."""
        if path in self._files:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        self._begin_operation()
        content = _LogContent()
        self._change_entry(path, content)
        return SimulatedFile(content, before_operation=self._begin_operation)

    def rename(self, old: Path, new: Path) -> None:
        """Rename *old* to *new* atomically."""
        content = self._find(old)
        self._begin_operation()
        self._change_entry(new, content)
        self._change_entry(old, None)

    def sync(self, path: Path) -> None:
        """Make the content of the file at *path* durable."""
        self._find(path).sync(self._begin_operation)

    def rewrite(self, path: Path) -> None:
        """Rewrite the file at *path* with its own content, and sync it."""
        content = self._find(path)
        content.has_failed_sync = False
        content.sync(self._begin_operation)

    def sync_directory(self, directory: Path) -> None:
        """
        Make the creations, renames and removals of files in *directory* durable.

        If this sync fails, a later sync will not make those changes durable either.
        """
        try:
            self._begin_operation()
        except OSError:
            self._drop_unsynced_entries(directory)
            raise
        for path, content in self._unsynced_entries:
            if path.parent == directory:
                _set_entry(self._durable_files, path, content)
        self._drop_unsynced_entries(directory)

    def release_locks(self) -> None:
        """Release the locks of a dead process."""
        self._locked_paths.clear()

    def lose_power(self, surviving_fraction: float) -> str:
        """
        Simulate a power cut, and return a description of the loss (empty if there is none).

        *surviving_fraction*, from 0 to 1, is the fraction of the unsynced directory changes that
        survives. It also determines what survives of each file's unsynced data.
        """
        surviving_count = int(surviving_fraction * (len(self._unsynced_entries) + 1))
        damage = "lost writes" if surviving_count < len(self._unsynced_entries) else ""
        for path, content in self._unsynced_entries[:surviving_count]:
            _set_entry(self._durable_files, path, content)
        self._unsynced_entries.clear()
        self._files = dict(self._durable_files)
        for path, content in self._files.items():
            file_damage = content.lose_power(surviving_fraction)
            if path.suffix != ".lock":
                damage = file_damage or damage
        return damage

    def durable_copy(self) -> "SimulatedFileSystem":
        """Return another file system with only what is durable in this one."""
        copy = SimulatedFileSystem()
        for path, content in self._durable_files.items():
            copy._files[path] = copy._durable_files[path] = type(content)(content.durable)
        return copy

    def wipe(self) -> None:
        """Delete all files."""
        self._files.clear()
        self._durable_files.clear()
        self._unsynced_entries.clear()

    def _find(self, path: Path) -> _Content:
        content = self._files.get(path)
        if content is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return content

    def _change_entry(self, path: Path, content: _Content | None) -> None:
        _set_entry(self._files, path, content)
        self._unsynced_entries.append((path, content))

    def _drop_unsynced_entries(self, directory: Path) -> None:
        self._unsynced_entries = [
            (path, content) for path, content in self._unsynced_entries if path.parent != directory
        ]

    def _begin_operation(self) -> None:
        self.operation_count += 1
        self.before_operation()


@dataclass
class SimulatedFile:
    """
    An open file with this *content*. No other program moves, deletes or writes it.

    *before_operation* is a hook that is called before each write and each sync. Closing the file
    does not sync it.
    """

    content: _Content
    before_operation: Callable[[], None] = lambda: None
    close: Callable[[], None] = lambda: None

    def read(self, offset: int, size: int) -> bytes:
        """Return at most *size* bytes from *offset* on."""
        return self.content.cached[offset : offset + size]

    def write(self, offset: int, data: bytes) -> None:
        """Write *data* from *offset* on; it is not durable yet."""
        self.before_operation()
        cached = self.content.cached
        self.content.cached = cached[:offset] + data + cached[offset + len(data) :]

    def clear(self) -> None:
        """Empty the file."""
        self.content.cached = b""

    def sync(self) -> None:
        """Make what was written durable."""
        self.content.sync(self.before_operation)

    def is_at(self, path: str) -> bool:  # noqa: ARG002 - required by the interface
        """Return True, since no other program moves this file."""
        return True

    def is_deleted(self) -> bool:
        """Return False, since no other program deletes this file."""
        return False


def _set_entry(names: dict[Path, _Content], path: Path, content: _Content | None) -> None:
    if content is None:
        names.pop(path, None)
    else:
        names[path] = content
