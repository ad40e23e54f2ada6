"""Files, locks and background processes on Windows. ``posix.py`` has the same interface."""
# ruff: noqa: E402 - mypy skips this file on other systems only if the assertion comes first

import sys

assert sys.platform == "win32"

import ctypes
import errno
import msvcrt
import os
import signal
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from ctypes.wintypes import DWORD, HANDLE
from pathlib import Path
from types import SimpleNamespace
from typing import TypeVar

from multipaxos.system.files import retry_while_locked

T = TypeVar("T")

_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateFileW.restype = HANDLE
_thread_lock = threading.RLock()

# -------------------------------------------------------------------------------------------- files

READ_AND_WRITE = 0xC000_0000
APPEND = 0x0010_0084
"""FILE_APPEND_DATA, FILE_READ_ATTRIBUTES and SYNCHRONIZE. A child would not inherit O_APPEND."""
SHARE_ALL = 7
"""Shares reading, writing and deleting. Unlike ``os.open``, this lets an open file be renamed."""
CREATE_NEW = 1
OPEN_ALWAYS = 4
SELECT_SOCKETS_MAX = 512
"""The maximum number of sockets that Python's ``select`` accepts."""


def _open(path: Path, access: int, creation: int) -> int:
    handle = _kernel.CreateFileW(str(path), DWORD(access), SHARE_ALL, None, creation, 0, None)
    if handle == HANDLE(-1).value:
        code = ctypes.get_last_error()
        raise OSError(0, ctypes.FormatError(code), str(path), code)
    return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)


def _pread(descriptor: int, size: int, offset: int) -> bytes:
    with _thread_lock:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size)


def _pwrite(descriptor: int, content: bytes, offset: int) -> int:
    with _thread_lock:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, content)


def _write(descriptor: int, content: bytes) -> int:
    # Unlike os.write, this converts UTF-8 for a console.
    with open(descriptor, "wb", buffering=0, closefd=False) as file:
        return file.write(content)


file_calls = SimpleNamespace(write=_write, pread=_pread, pwrite=_pwrite, fdatasync=os.fsync)


def open_private(path: Path, *, is_new: bool = False) -> int:
    """Open *path*. The permissions of its folder apply."""
    creation = CREATE_NEW if is_new else OPEN_ALWAYS
    return retry_while_locked(_open, path, READ_AND_WRITE, creation)


def allow_open_files(wanted: int) -> int:
    """Return how many of the *wanted* sockets Twisted's reactor can serve."""
    return min(wanted, SELECT_SOCKETS_MAX)


# -------------------------------------------------------------------------------------------- locks

FAIL_IMMEDIATELY = 1
EXCLUSIVE = 2
ERROR_LOCK_VIOLATION = 33
LOCK_OFFSET = 2**32
"""Is added to each lock's position, because a lock also keeps other processes from reading."""
POLL_SECONDS = 0.02

_held_locks: set[tuple[int, int, int]] = set()
"""The locks of this process. Windows would refuse to take them again, or would count them."""


def _lock_range_arguments(start: int, count: int) -> tuple[object, ...]:
    """Return the last four arguments of LockFileEx and UnlockFileEx."""
    fields = struct.pack("PPQP", 0, 0, LOCK_OFFSET + start, 0)  # An OVERLAPPED.
    return 0, DWORD(count % 2**32), DWORD(count >> 32), ctypes.create_string_buffer(fields)


def lock_bytes(descriptor: int, start: int, count: int = 1, *, is_shared: bool = False) -> bool:
    """Try to lock *count* bytes."""
    handle = HANDLE(msvcrt.get_osfhandle(descriptor))
    lock = (descriptor, start, count)
    flags = FAIL_IMMEDIATELY if is_shared else FAIL_IMMEDIATELY | EXCLUSIVE
    with _thread_lock:
        if lock in _held_locks or _kernel.LockFileEx(
            handle, flags, *_lock_range_arguments(start, count)
        ):
            _held_locks.add(lock)
        elif (code := ctypes.get_last_error()) != ERROR_LOCK_VIOLATION:
            raise ctypes.WinError(code)
        return lock in _held_locks


def unlock_bytes(descriptor: int, start: int, count: int = 1) -> None:
    """Undo :func:`lock_bytes` for exactly these bytes. Call this before the file is closed."""
    with _thread_lock:
        if (descriptor, start, count) in _held_locks:
            _held_locks.remove((descriptor, start, count))
            handle = HANDLE(msvcrt.get_osfhandle(descriptor))
            _kernel.UnlockFileEx(handle, *_lock_range_arguments(start, count))


def is_first_byte_locked(descriptor: int) -> bool:
    """
    Return whether another process has locked byte 0.

    The test briefly takes a shared lock, so a process that wants an exclusive lock must retry.
    """
    with _thread_lock:
        if (descriptor, 0, 1) in _held_locks:
            return False
        is_free = lock_bytes(descriptor, 0, is_shared=True)
        unlock_bytes(descriptor, 0)
        return not is_free


def lock_file(descriptor: int) -> None:
    """Lock the first byte, which stands for the file."""
    if not lock_bytes(descriptor, 0):
        raise BlockingIOError(errno.EAGAIN, "another process has locked it")


def unlock_file(descriptor: int) -> None:
    """Undo :func:`lock_file`."""
    unlock_bytes(descriptor, 0)


@contextmanager
def locked_directory(directory: Path) -> Iterator[None]:
    """Lock a file in *directory*, because a directory has no locks."""
    descriptor = open_private(directory / ".lock")
    try:
        while not lock_bytes(descriptor, 0):
            time.sleep(POLL_SECONDS)
        yield
    finally:
        unlock_file(descriptor)
        os.close(descriptor)


# ----------------------------------------------------------------------------- background processes

_children: dict[int, subprocess.Popen[bytes]] = {}


def spawn(arguments: Sequence[str], environment: Mapping[str, str], log: Path) -> int:
    """Start a process with its own hidden console, which the parent's Ctrl+C does not reach."""
    output = retry_while_locked(_open, log, APPEND, OPEN_ALWAYS)
    try:
        child = subprocess.Popen(  # noqa: S603 - our own program
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=environment,
            creationflags=subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP,
        )
    finally:
        os.close(output)
    _children[child.pid] = child
    return child.pid


def has_ended(child: int) -> bool:
    """Return whether the process *child* has ended."""
    process = _children.get(child)
    if process and process.poll() is not None:
        _children.pop(child, None)
    return child not in _children


def run_daemonized(claim: Callable[[], T]) -> T | None:
    """
    Return the result of *claim*, which tries to become the only process that runs the server.

    POSIX daemonizes first, in case the parent awaits all its children. Windows has no such wait.
    """
    return claim()


def detach_from_parent() -> None:
    """Do nothing, because a process from :func:`spawn` inherits no terminal or sockets."""


def terminate_self() -> None:
    """Let the main thread handle SIGTERM. ``os.kill`` would end the process at once."""
    signal.raise_signal(signal.SIGTERM)
