"""A server's state directory: its lock file, and what that file says about the state."""

import os
import re
from contextlib import suppress
from pathlib import Path

from multipaxos.runtime.ports import HeldByOtherProcessError, StorageError, StorageOptionError
from multipaxos.runtime.storage.file_system import FileSystem, OpenFile

LOCK_BYTES_MAX = 200

_NOTE = re.compile(rb"\s*(?P<pid>\d+) (?P<file>[0-9a-f]+) +(?P<saves>\d+)\n")


class Place:
    """
    A state directory, locked for one server from construction until *lock* is closed.

    *lock* is the open lock file. It contains a *note*: the server's process id, the state file's
    id, and the number of saves so far.

    The note is updated after each save, without a sync. It survives a crash of the process, and it
    is never ahead of the state. So if a state file has fewer saves than the note says, that file is
    an old copy.

    While a server is running, the note begins with a tab. If a starting server finds that tab, its
    previous run has crashed. Earlier releases ignore the tab.
    """

    def __init__(self, directory: Path, uid: str, files: FileSystem) -> None:
        """Create *directory* if necessary and lock *uid*'s state in it, or raise StorageError."""
        self.lock_path = directory / f"{uid}.lock"
        self.lock_name = str(self.lock_path)
        self._process = os.getpid()
        try:
            files.prepare(directory)
            self.lock = _take_lock(self.lock_path, files)
        except OSError as error:
            raise StorageOptionError(
                f"cannot keep state in {directory}: {error.strerror}. If {uid} has run there "
                "before, fix the cause: in another directory it would start without its state. "
                "Only a new server may use another directory, with --state-dir, or for join with "
                "MULTIPAXOS_STATE_DIR"
            ) from error
        found = self.lock.read(0, LOCK_BYTES_MAX)
        self.is_running = found.startswith(b"\t")
        file, saves = _read_note(found)
        with suppress(OSError):
            self.lock.clear()
        self.note(file, saves)
        self.noted = {file: saves} if saves else {}
        """
        Maps a state file's id to its number of saves, as the lock files gave it at startup.

        Two lock files are read: the one in *directory*, and the one in the rescue directory, where
        a running server writes its state if its state file disappears.
        """
        with suppress(OSError):
            file, saves = _read_note(files.read(rescue_directory(directory, uid) / f"{uid}.lock"))
            if saves > self.noted.get(file, 0):
                self.noted[file] = saves

    def note(self, file: str, saves: int) -> None:
        """Write into the lock file that the state with the id *file* was saved *saves* times."""
        mark = b"\t" if self.is_running else b" "
        try:
            self.lock.write(0, b"%s%9d %s %20d\n" % (mark, self._process, file.encode(), saves))
        except OSError:
            # Ignore the error. An outdated save count only weakens the check that detects when the
            # state file has been replaced by an old copy.
            return

    def mark(self, *, is_running: bool) -> bool:
        """Record in the lock file whether the server is running; return the previous setting."""
        was_running, self.is_running = self.is_running, is_running
        with suppress(OSError):
            self.note(*_read_note(self.lock.read(0, LOCK_BYTES_MAX)))
        return was_running


def rescue_directory(directory: Path, uid: str) -> Path:
    """Return where server *uid* writes its state if it loses its file in *directory*."""
    return directory / f"{uid}.rescued"


def _read_note(text: bytes) -> tuple[str, int]:
    note = _NOTE.fullmatch(text)
    return ("0", 0) if note is None else (note["file"].decode(), int(note["saves"]))


def _take_lock(path: Path, files: FileSystem) -> OpenFile:
    try:
        return files.lock(path)
    except BlockingIOError:
        holder = _NOTE.fullmatch(files.read(path))
        by = "another process" if holder is None else f"process {int(holder['pid'])}"
        is_ours = holder is not None and int(holder["pid"]) == os.getpid()
        raise (StorageError if is_ours else HeldByOtherProcessError)(
            f"{path} is held by {by}: the same server is already running. Stop it first"
        ) from None
