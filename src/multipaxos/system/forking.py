"""
Keeps a forked process from sharing its parent's connections, client ids and locks.

A fork copies all memory but only the calling thread, and work in progress continues only in the
parent. So objects that own a connection, an id or a lock register here to be reset in the child,
before anything else runs there.
"""

import os
from contextlib import suppress
from io import FileIO
from typing import Protocol
from weakref import WeakSet


class Forked(Protocol):
    """An object that must be reset in a forked process."""

    def after_fork(self) -> None:
        """Drop the parent's resources without affecting the parent."""


_registered: WeakSet[Forked] = WeakSet()


def tell_after_fork(one: Forked) -> None:
    """Call ``one.after_fork()`` in each child process, for as long as *one* exists."""
    _registered.add(one)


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
    for one in tuple(_registered):
        one.after_fork()


if hasattr(os, "register_at_fork"):  # Platforms without it have no fork.
    os.register_at_fork(after_in_child=_reset_all)
