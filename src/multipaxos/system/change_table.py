"""
A table in shared memory, in which a replica's server tells its processes which keys have changed.

Each key has a counter, which it shares with other keys. A process takes a key's *stamp* before it
reads the key from the cluster. It may use the value again whenever the table gives the same stamp.

The server counts a change before it makes the table usable again, and a process looks at the two in
the opposite order. An x86 processor keeps both orders, but others need barriers that Python lacks.
"""

import mmap
import os
import platform
import secrets
from collections.abc import Collection, Iterable
from hashlib import sha256
from pathlib import Path
from typing import TypeAlias
from zlib import crc32

from multipaxos.system.clock import boot_seconds, clock_name

FILE_NAME = "changes.table"
COUNTERS = 2**16
WANTED_MILLISECONDS = 10_000
"""For this long after a process has asked for it, the server keeps the table usable."""

# The indexes of the 64-bit words. Times are milliseconds since boot.
_CLOCK, _WANTED_AT, _USABLE_UNTIL, _DATABASES, _GENERATION, _FIRST_COUNTER = range(6)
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
    """The table in a replica's directory."""

    def __init__(self, descriptor: int) -> None:
        self._words = memoryview(mmap.mmap(descriptor, _TABLE_BYTES)).cast("q")

    # -- for the server ----------------------------------------------------------------------------

    @classmethod
    def create(cls, directory: Path, databases: Iterable[int]) -> "ChangeTable":
        """Create or take over the table, which is not usable yet. Raises OSError."""
        descriptor = os.open(directory / FILE_NAME, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            # On a full disk, a write to a page without space would kill the process.
            os.posix_fallocate(descriptor, 0, _TABLE_BYTES)
            table = cls(descriptor)
        finally:
            os.close(descriptor)
        table.outdate_all(databases)
        table._words[_CLOCK] = _clock_id()
        return table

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
        """Return the table; None unless a server with this process's clock has created it."""
        try:
            with (directory / FILE_NAME).open("r+b") as file:
                table = cls(file.fileno())
        except (OSError, ValueError):  # The file may still be too short.
            return None
        return table if table._words[_CLOCK] == _clock_id() else None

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


def _now() -> int:
    return int(1000 * boot_seconds())


def _clock_id() -> int:
    """Return a number that differs after a reboot, when the times in the table mean nothing."""
    return int.from_bytes(sha256(clock_name().encode()).digest()[:7])
