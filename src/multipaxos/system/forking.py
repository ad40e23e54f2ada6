"""
Keeps a forked process from sharing its parent's connections, client ids and locks.

A fork copies all memory but only the calling thread, and work in progress continues only in the
parent. So objects that own a connection, an id or a lock register here to be reset in the child,
before anything else runs there.

A fork in C, as uWSGI makes, skips Python's hooks. So whatever is about to use such an object calls
:func:`notice_fork` first.
"""

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from io import FileIO
from typing import Protocol
from weakref import WeakSet


class Forked(Protocol):
    """An object that must be reset in a forked process."""

    def after_fork(self) -> None:
        """Drop the parent's resources without affecting the parent."""


_registered: WeakSet[Forked] = WeakSet()
_restarts: list[Callable[[], None]] = []
_process = os.getpid()
"""The process to which the registered objects belong."""
_reset_began_in = _process
"""Keeps a finalizer or a signal handler from beginning a second reset within the first."""
_resetting: dict[int, threading.RLock] = {}
"""A lock for each process, because the lock of the parent may have been held at the fork."""


def tell_after_fork(one: Forked) -> None:
    """Call ``one.after_fork()`` in each child process, for as long as *one* exists."""
    notice_fork()  # An object that the child has made must not be reset with the inherited objects.
    _registered.add(one)


def restart_after_fork(restart: Callable[[], None]) -> None:
    """Call *restart* in each child process, once all objects are reset and may be used again."""
    _restarts.append(restart)


def notice_fork() -> None:
    """Reset all objects, if this process was forked without Python's hooks and has not done so."""
    if os.getpid() != _process:
        with _resetting.setdefault(os.getpid(), threading.RLock()):
            if os.getpid() != _reset_began_in:
                _reset_all()


def let_go(descriptor: int) -> None:
    """
    Point the inherited *descriptor* at the null device, keeping its number.

    Its owner still closes it. Left as it is, it would keep a connection, address or file lock in
    use after the parent has released it. An inherited asyncio loop could also unregister it from
    the epoll set that parent and child share.
    """
    nothing = os.open(os.devnull, os.O_RDWR)
    with suppress(OSError):  # Already closed.
        os.dup2(nothing, descriptor, inheritable=False)
    os.close(nothing)


class Children:
    """
    Tells whether all processes that were forked since its creation have let go of their sockets.

    A child holds them until it first runs, which may be long after the fork. It also inherits one
    end of a pipe, and closes that last.
    """

    def __init__(self) -> None:
        ours, theirs = os.pipe()
        os.set_blocking(ours, False)
        self._ours, self._theirs = FileIO(ours), FileIO(theirs, "w")

    def have_let_go(self) -> bool:
        """Tell whether no child holds the pipe. Those forked from now on are ignored."""
        self._theirs.close()
        return self._ours.read(1) is not None

    def close(self) -> None:
        """Close this process's copy of the pipe."""
        self._theirs.close()
        self._ours.close()


def _reset_all() -> None:
    global _process, _reset_began_in  # noqa: PLW0603 - they describe the process
    _reset_began_in = os.getpid()
    for one in tuple(_registered):
        one.after_fork()
    _process = os.getpid()
    for restart in _restarts:
        restart()


if hasattr(os, "register_at_fork"):  # Platforms without it have no fork.
    os.register_at_fork(after_in_child=_reset_all)
