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

    def __init__(self, text: bytes = b"") -> None:
        self.text = text
        self.durable = text
        self.is_given_up = False

    def sync(self, step: Callable[[], None]) -> None:
        """
        Make the content durable, unless this sync or an earlier one fails.

        *step* is called first, and raises OSError to simulate a failure.
        """
        try:
            step()
        except OSError:
            self.is_given_up = True
            raise
        if not self.is_given_up:
            self.durable = self.text

    def tear(self, amount: float) -> str:
        """
        Simulate a power cut, and return a description of the loss (empty if there is none).

        If the file has unsynced changes, it is truncated. *amount* is the fraction that remains.
        """
        self.is_given_up = False
        if self.text == self.durable:
            return ""
        kept = int(amount * (len(self.text) + 1))
        self.text = self.durable = self.text[:kept]
        return "torn write" if kept else "lost writes"


class _LogContent(_Content):
    """A file that is written in place. Its sectors reach the disk in any order."""

    @override
    def tear(self, amount: float) -> str:
        """
        Simulate a power cut: keep only a random subset of the unsynced sectors.

        If the file has grown since the last sync, it may also be truncated, but not below its
        synced size. *amount* serves only as the random seed.
        """
        self.is_given_up = False
        if self.text == self.durable:
            return ""
        rng = Random(amount)
        size = rng.choice([len(self.text), rng.randint(len(self.durable), len(self.text))])
        old, share = self.durable.ljust(size, b"\0"), rng.choice([0.0, 0.5, 0.9, 1.0])
        sectors = (
            (self.text if rng.random() < share else old)[at : at + SECTOR_BYTES]
            for at in range(0, size, SECTOR_BYTES)
        )
        whole, self.text = self.text, b"".join(sectors)[:size]
        self.durable = self.text
        if self.text == old:
            return "lost writes"
        return "" if self.text == whole else "torn write"


class SimulatedFileSystem:
    """The files of one simulated disk, by path."""

    def __init__(self) -> None:
        """Begin without files."""
        self.before_step: Callable[[], None] = lambda: None
        """Called before each change and each sync. It may raise an error or kill the process."""
        self.steps = 0
        self._names: dict[Path, _Content] = {}
        """The files by name, as processes see them."""
        self._durable_names: dict[Path, _Content] = {}
        """The files by name, as they would be after a power cut."""
        self._changes: list[tuple[Path, _Content | None]] = []
        """
        The unsynced changes to directory entries, oldest first. Each is a path and the file that is
        now at that path, or None if the path was removed.
        """
        self._held: set[Path] = set()

    def prepare(self, directory: Path) -> None:
        """Do nothing: directories are only names here, and have no owner."""

    def lock(self, path: Path) -> "SimulatedFile":
        """Lock the file at *path*. It is never synced, so a power cut may damage its content."""
        assert path not in self._held, "the disk gives out one hold at a time"
        self._held.add(path)
        content = self._names.get(path)
        if content is None:
            content = self._names[path] = self._durable_names[path] = _Content()
        return SimulatedFile(content, close=lambda: self._held.discard(path))

    def exists(self, path: Path) -> bool:
        """Tell whether there is a file at *path*."""
        return path in self._names

    def locate(self, path: Path) -> Path:
        """Return *path*, since there are no symbolic links here."""
        return path

    def stamp(self, path: Path) -> None:
        """
        Return None, where a real file system returns the file's inode, size and mtime.

        Those values serve to detect changes by other programs, which never happen here.
        """

    def read(self, path: Path) -> bytes:
        """Return the content of the file at *path*."""
        return self._find(path).text

    def open_to_read(self, path: Path) -> BytesIO:
        """Open the file at *path*."""
        return BytesIO(self.read(path))

    def remove(self, path: Path) -> None:
        """Remove the file at *path*, if there is one."""
        if path in self._names:
            self._step()
            self._change(path, None)

    def create(self, path: Path) -> "SimulatedFile":
        """Create a file at *path*, which must not exist, and keep it open."""
        if path in self._names:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        self._step()
        self._change(path, content := _LogContent())
        return SimulatedFile(content, step=self._step)

    def rename(self, old: Path, new: Path) -> None:
        """Rename *old* to *new* atomically."""
        content = self._find(old)
        self._step()
        self._change(new, content)
        self._change(old, None)

    def sync(self, path: Path) -> None:
        """Make the content of the file at *path* durable."""
        self._find(path).sync(self._step)

    def rewrite(self, path: Path) -> None:
        """Rewrite the file at *path* with its own content, and sync it."""
        content = self._find(path)
        content.is_given_up = False
        content.sync(self._step)

    def sync_directory(self, directory: Path) -> None:
        """
        Make the creations, renames and removals of files in *directory* durable.

        If this sync fails, a later sync will not make those changes durable either.
        """
        try:
            self._step()
        except OSError:
            self._forget_changes(directory)
            raise
        for path, content in self._changes:
            if path.parent == directory:
                _put(self._durable_names, path, content)
        self._forget_changes(directory)

    def release(self) -> None:
        """Release the locks of a dead process."""
        self._held.clear()

    def lose_power(self, amount: float) -> str:
        """
        Simulate a power cut, and return a description of the loss (empty if there is none).

        *amount*, from 0 to 1, is the fraction of the unsynced directory changes that survives. It
        also determines what survives of each file's unsynced data.
        """
        kept = int(amount * (len(self._changes) + 1))
        lost = "lost writes" if kept < len(self._changes) else ""
        for path, content in self._changes[:kept]:
            _put(self._durable_names, path, content)
        self._changes.clear()
        self._names = dict(self._durable_names)
        for path, content in self._names.items():
            torn = content.tear(amount)
            if path.suffix != ".lock":
                lost = torn or lost
        return lost

    def after_power_cut(self) -> "SimulatedFileSystem":
        """Return another file system with only what is durable in this one."""
        copy = SimulatedFileSystem()
        for path, content in self._durable_names.items():
            copy._names[path] = copy._durable_names[path] = type(content)(content.durable)
        return copy

    def wipe(self) -> None:
        """Lose all files."""
        self._names.clear()
        self._durable_names.clear()
        self._changes.clear()

    def _find(self, path: Path) -> _Content:
        content = self._names.get(path)
        if content is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return content

    def _change(self, path: Path, content: _Content | None) -> None:
        _put(self._names, path, content)
        self._changes.append((path, content))

    def _forget_changes(self, directory: Path) -> None:
        self._changes = [change for change in self._changes if change[0].parent != directory]

    def _step(self) -> None:
        self.steps += 1
        self.before_step()


@dataclass
class SimulatedFile:
    """
    An open file with this *content*. No other program moves, deletes or writes it.

    *step* is a hook that is called before each write and each sync. Closing the file does not sync
    it.
    """

    content: _Content
    step: Callable[[], None] = lambda: None
    close: Callable[[], None] = lambda: None

    def read(self, offset: int, size: int) -> bytes:
        """Return at most *size* bytes from *offset* on."""
        return self.content.text[offset : offset + size]

    def write(self, offset: int, data: bytes) -> None:
        """Write *data* from *offset* on; it is not durable yet."""
        self.step()
        text = self.content.text
        self.content.text = text[:offset] + data + text[offset + len(data) :]

    def clear(self) -> None:
        """Empty the file."""
        self.content.text = b""

    def sync(self) -> None:
        """Make what was written durable."""
        self.content.sync(self.step)

    def is_at(self, path: str) -> bool:  # noqa: ARG002 - required by the interface
        """Return True, since no other program moves this file."""
        return True

    def is_deleted(self) -> bool:
        """Return False, since no other program deletes this file."""
        return False


def _put(names: dict[Path, _Content], path: Path, content: _Content | None) -> None:
    if content is None:
        names.pop(path, None)
    else:
        names[path] = content
