"""
Keeps a forked process from sharing its parent's connections, client ids and locks.

A fork copies all memory but only the calling thread, and work in progress continues only in the
parent. So objects that own a connection, an id or a lock register here to be reset in the child,
before anything else runs there.

A fork in C, as uWSGI makes, skips Python's hooks. So whatever is about to use such an object calls
:func:`check_for_fork` first.
"""

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from io import FileIO
from typing import Protocol
from weakref import WeakSet


class ForkAware(Protocol):
    """An object that must be reset in a forked process."""

    def after_fork(self) -> None:
        """Drop the parent's resources without affecting the parent."""


_registered: WeakSet[ForkAware] = WeakSet()
_restart_callbacks: list[Callable[[], None]] = []
_owner_pid = os.getpid()
"""The process to which the registered objects belong."""
_resetting_pid = _owner_pid
"""Keeps a finalizer or a signal handler from beginning a second reset within the first."""
_reset_locks: dict[int, threading.RLock] = {}
"""A lock for each process, because the lock of the parent may have been held at the fork."""


def reset_after_fork(resource: ForkAware) -> None:
    """Call ``resource.after_fork()`` in each child process, for as long as *resource* exists."""
    # An object that the child has created must not be reset with the inherited objects.
    check_for_fork()
    _registered.add(resource)


def restart_after_fork(restart: Callable[[], None]) -> None:
    """Call *restart* in each child process, once all objects are reset and may be used again."""
    _restart_callbacks.append(restart)


def check_for_fork() -> None:
    """Reset all objects, if this process was forked without Python's hooks and has not done so."""
    if os.getpid() != _owner_pid:
        with _reset_locks.setdefault(os.getpid(), threading.RLock()):
            if os.getpid() != _resetting_pid:
                _reset_all()


class ForkSafeLock:
    """A reentrant lock that is free in a forked child, whichever thread held it at the fork."""

    def __init__(self) -> None:
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Drop the parent's lock."""
        vars(self).clear()

    def __enter__(self) -> None:
        check_for_fork()
        self._lock().acquire()

    def __exit__(self, *_: object) -> None:
        with suppress(RuntimeError):  # This thread has forked meanwhile, and is in the child.
            self._lock().release()

    def _lock(self) -> threading.RLock:
        # It is made at its first use, because gevent patches a worker only after the fork.
        lock: threading.RLock = vars(self).setdefault("lock", threading.RLock())
        return lock


def release_descriptor(descriptor: int) -> None:
    """
    Point the inherited *descriptor* at the null device, keeping its number.

    Its owner still closes it. Left as it is, it would keep a connection, address or file lock in
    use after the parent has released it. An inherited asyncio loop could also unregister it from
    the epoll set that parent and child share.
    """
    null_device = os.open(os.devnull, os.O_RDWR)
    with suppress(OSError):  # Already closed.
        os.dup2(null_device, descriptor, inheritable=False)
    os.close(null_device)


class ForkedChildren:
    """
    Detects when all children forked since its creation have released their inherited sockets.

    A child holds the sockets until it first runs, which may be long after the fork. It also
    inherits the write end of a pipe, which it closes last.
    """

    def __init__(self) -> None:
        read_end, write_end = os.pipe()
        os.set_blocking(read_end, False)
        self._read_end = FileIO(read_end)
        self._write_end = FileIO(write_end, "w")

    def have_released_sockets(self) -> bool:
        """Return whether no child holds the pipe. Children forked from now on are ignored."""
        self._write_end.close()
        return self._read_end.read(1) is not None

    def close(self) -> None:
        """Close this process's copy of the pipe."""
        self._write_end.close()
        self._read_end.close()


def _reset_all() -> None:
    global _owner_pid, _resetting_pid  # noqa: PLW0603 - they describe the process
    _resetting_pid = os.getpid()
    for resource in tuple(_registered):
        resource.after_fork()
    _owner_pid = os.getpid()
    for restart in _restart_callbacks:
        restart()


if hasattr(os, "register_at_fork"):  # Platforms without it have no fork.
    os.register_at_fork(after_in_child=_reset_all)
