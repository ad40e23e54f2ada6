"""
A table in shared memory, in which a replica's server tells its processes which keys have changed.

Each key has a counter, which it shares with other keys. A process takes a key's *stamp* before it
reads the key from the cluster. It may use the value again whenever the table gives the same stamp.

The server counts a change before it makes the table usable again, and a process looks at the two in
the opposite order. An x86 processor keeps both orders, but others need barriers that Python lacks.

The table is a file in memory, because a write to a mapped file on a stalled disk would stop the
whole process. Each run of the server has its own, which ends with its last user. A file in the
replica's directory holds the table's path under ``/proc``. So only the server's user can open the
table, and only from the server's PID namespace.
"""

import mmap
import os
import platform
import secrets
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import TypeAlias
from zlib import crc32

from multipaxos.system.clock import boot_seconds, clock_name
from multipaxos.system.files import atomic_file

FILE_NAME = "changes.table"
"""The file that holds the table's path."""
PATH_BYTES_MAX = 64
MFD_CLOEXEC = 1
COUNTERS = 2**16
WANTED_MILLISECONDS = 10_000
"""For this long after a process has asked for it, the server keeps the table usable."""

# The indexes of the 64-bit words. Times are milliseconds since boot.
_WANTED_AT, _USABLE_UNTIL, _DATABASES, _GENERATION, _FIRST_COUNTER = range(5)
_TABLE_BYTES = 8 * (_FIRST_COUNTER + COUNTERS)

Stamp: TypeAlias = tuple[int, int]


def why_unsupported() -> str | None:
    """Return why this computer cannot use a table; None if it can."""
    if platform.machine() != "x86_64":
        return f"they need an x86-64 processor under Linux, and this is {platform.machine()}"
    if clock_name() != clock_name():
        return "they need Linux 5.6 or newer, which tells whether two processes share a clock"
    return None


class ChangeTable:
    """The table of a replica's server."""

    def __init__(self, descriptor: int) -> None:
        self._words = memoryview(mmap.mmap(descriptor, _TABLE_BYTES)).cast("q")

    # -- for the server ----------------------------------------------------------------------------

    @classmethod
    def create(cls, directory: Path, databases: Iterable[int]) -> "ChangeTable":
        """Create a table, which is not usable yet, and name it in *directory*. Raises OSError."""
        descriptor = _create_memory_file(_table_name(directory))
        try:
            # Without free memory, a later write to a new page would kill the process.
            os.posix_fallocate(descriptor, 0, _TABLE_BYTES)
            table = cls(descriptor)
            table.outdate_all(databases)
            with atomic_file(directory / FILE_NAME, is_durable=False) as file:
                file.write(bytes(Path("/proc/self/fd").resolve() / str(descriptor)))
        except OSError:
            os.close(descriptor)
            raise
        return table  # The descriptor stays open, because the path leads through it.

    @property
    def is_wanted(self) -> bool:
        """Whether a process has recently called :meth:`want`."""
        return 0 <= _now() - self._words[_WANTED_AT] < WANTED_MILLISECONDS

    def outdate_all(self, databases: Iterable[int]) -> None:
        """Make the table unusable, change all stamps, and from now on cover *databases*."""
        self._words[_USABLE_UNTIL] = 0
        self._words[_GENERATION] = secrets.randbits(63)
        self._words[_DATABASES] = sum(1 << database for database in databases)

    def outdate(self, keys: Iterable[bytes]) -> None:
        """Change the stamps of *keys*."""
        for key in keys:
            self._words[_FIRST_COUNTER + crc32(key) % COUNTERS] += 1

    def set_usable_until(self, seconds: float) -> None:
        """Give stamps until that time since boot."""
        self._words[_USABLE_UNTIL] = int(1000 * seconds)

    # -- for a process -----------------------------------------------------------------------------

    @classmethod
    def open(cls, directory: Path) -> "ChangeTable | None":
        """Return the table; None unless the server of *directory* runs, and shares our clock."""
        try:
            with (directory / FILE_NAME).open("rb") as file:
                path = file.read(PATH_BYTES_MAX)
            # After a restart, or in another container, the path may lead to any file. O_PATH lets
            # us read that file's name without opening it.
            with open(path, "rb", opener=lambda path, _: os.open(path, os.O_PATH)) as handle:
                found = Path(f"/proc/self/fd/{handle.fileno()}")
                if str(found.readlink()) != f"/memfd:{_table_name(directory)} (deleted)":
                    return None
                with found.open("r+b") as file:
                    return cls(file.fileno())
        except (OSError, ValueError):
            return None

    def want(self) -> None:
        """Ask the server to keep the table usable."""
        self._words[_WANTED_AT] = _now()

    def stamps(self, database: int, keys: Collection[bytes]) -> list[Stamp] | None:
        """Return the stamps of *keys*; None if the table may lack an acknowledged write."""
        words = self._words
        if _now() >= words[_USABLE_UNTIL] or not words[_DATABASES] & (1 << database):
            return None
        generation = words[_GENERATION]
        return [(generation, words[_FIRST_COUNTER + crc32(key) % COUNTERS]) for key in keys]


def _create_memory_file(name: str) -> int:
    """Do as ``os.memfd_create``, which some builds of Python lack, such as conda-forge's."""
    try:
        import ctypes  # noqa: PLC0415 - only a server with local copies needs it

        memfd_create = ctypes.CDLL(None, use_errno=True).memfd_create
    except (ImportError, AttributeError) as error:
        raise OSError(f"memfd_create cannot be called: {error}") from None
    descriptor: int = memfd_create(os.fsencode(name), MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def _now() -> int:
    return int(1000 * boot_seconds())


def _table_name(directory: Path) -> str:
    """Return a name that differs for another directory, and for a clock with other times."""
    stat = directory.stat()
    return f"multipaxos {stat.st_dev} {stat.st_ino} {clock_name()}"
