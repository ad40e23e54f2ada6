"""
Memory that a replica's server shares with the replica's processes, as an array of 64-bit words.

It is a file in memory, because a write to a mapped file on a stalled disk would stop the whole
process. Each run of the server has its own, which ends with its last user. A *pointer file* in the
replica's directory holds its path under ``/proc``. So it needs Linux, and only the server's user
can open it, only from the server's PID namespace, and only if both read the same clock.
"""

import mmap
import os
from pathlib import Path
from typing import ClassVar

from multipaxos.system.clock import clock_name
from multipaxos.system.files import atomic_file

PATH_BYTES_MAX = 64
MFD_CLOEXEC = 1
WORD_BYTES = 8


class _Mapping(mmap.mmap):
    """A mapping that closes its descriptor only if that still leads to a file of its size."""

    _kept_open: ClassVar[list["_Mapping"]] = []

    def __del__(self) -> None:
        # A daemon closes all descriptors. The number may belong to one of its own files by now.
        try:
            is_intact = self.closed or self.size() == len(self)
        except OSError:
            is_intact = False
        if not is_intact:
            self._kept_open.append(self)


def is_supported() -> bool:
    """Return whether this system tells if two processes share a clock, as Linux 5.6 does."""
    return clock_name() == clock_name()  # Elsewhere, each call returns a new random name.


def create_words(pointer_file: Path, label: str, count: int) -> memoryview:
    """Return *count* new words of zero, which *label* tells from other memory. Raises OSError."""
    descriptor = _create_memory_file(_memory_name(pointer_file, label))
    try:
        # Without free memory, a later write to a new page would kill the process.
        os.posix_fallocate(descriptor, 0, count * WORD_BYTES)
        words = _map(descriptor, count)
        with atomic_file(pointer_file, is_durable=False) as file:
            file.write(bytes(Path("/proc/self/fd").resolve() / str(descriptor)))
    except OSError:
        os.close(descriptor)
        raise
    return words  # The descriptor stays open, because the path leads through it.


def open_words(pointer_file: Path, label: str, count: int) -> memoryview | None:
    """Return the words of :func:`create_words`; None unless their server runs, with our clock."""
    try:
        with pointer_file.open("rb") as file:
            path = file.read(PATH_BYTES_MAX)
        expected_name = f"/memfd:{_memory_name(pointer_file, label)} (deleted)"
        # After a restart, or in another container, the path may lead to any file. O_PATH lets us
        # read that file's name without opening it.
        with open(path, "rb", opener=lambda path, _: os.open(path, os.O_PATH)) as handle:
            found = Path(f"/proc/self/fd/{handle.fileno()}")
            if str(found.readlink()) != expected_name:
                return None
            with found.open("r+b") as file:
                return _map(file.fileno(), count)
    except (OSError, ValueError):
        return None


def _map(descriptor: int, count: int) -> memoryview:
    return memoryview(_Mapping(descriptor, count * WORD_BYTES)).cast("q")


def _create_memory_file(name: str) -> int:
    """Do as ``os.memfd_create``, which some builds of Python lack, such as conda-forge's."""
    try:
        import ctypes  # noqa: PLC0415 - only a server needs it

        memfd_create = ctypes.CDLL(None, use_errno=True).memfd_create
    except (ImportError, AttributeError) as error:
        raise OSError(f"memfd_create cannot be called: {error}") from None
    descriptor: int = memfd_create(os.fsencode(name), MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def _memory_name(pointer_file: Path, label: str) -> str:
    """Return a name that differs for another directory, and for a clock with other times."""
    stat = pointer_file.parent.stat()
    return f"{label} {stat.st_dev} {stat.st_ino} {clock_name()}"
