"""
Files, locks and background processes on Linux and macOS. ``windows`` has the same interface.

A background process is one of our servers or Redis proxies. A user's program starts it, and may
exit before it does.
"""

import errno
import fcntl
import os
import resource
import select
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

# If gevent patches these two later, its versions work only in the main thread.
from os import posix_spawn, waitpid
from pathlib import Path
from typing import TypeVar

from multipaxos.system.calls import needed_call, optional_call

T = TypeVar("T")

SELECT_SOCKETS_MAX = 1024
"""select() takes only the descriptors below this number."""
USUAL_FILE_LIMIT = 1024
"""The limit on open files that is assumed if the system does not report its own."""
INHERITED_FILES_MAX = 2**16
"""If the system does not list the open descriptors, those below this number are closed."""

# -------------------------------------------------------------------------------------------- files

file_calls = os
"""The namespace that provides ``pread``, ``pwrite``, ``write`` and ``fdatasync``."""


def open_private(path: Path, *, is_new: bool = False) -> int:
    """Open or create *path*, for its owner only. If *is_new*, the file must not exist yet."""
    flags = os.O_RDWR | os.O_CREAT
    if is_new:
        flags |= os.O_EXCL
    return os.open(path, flags, 0o600)


def allow_open_files(wanted: int) -> int:
    """Raise the limit on open files towards *wanted*, and return how many of them it allows."""
    if not hasattr(select, "poll"):  # Some builds of Python for macOS lack it.
        wanted = min(wanted, SELECT_SOCKETS_MAX)
    soft = hard = USUAL_FILE_LIMIT
    with optional_call:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    granted = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    with optional_call:  # Some systems have a further limit that getrlimit does not report.
        resource.setrlimit(resource.RLIMIT_NOFILE, (granted, hard))
        return granted
    return soft


# -------------------------------------------------------------------------------------------- locks


def lock_file(descriptor: int) -> None:
    """Lock the open file against all other descriptors, or raise BlockingIOError."""
    with needed_call("flock"):
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


def unlock_file(descriptor: int) -> None:
    """Undo :func:`lock_file`."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)


@contextmanager
def locked_directory(directory: Path) -> Iterator[None]:
    """Wait until no other process has locked *directory*, and lock it."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        with needed_call("flock"):
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def lock_bytes(descriptor: int, start: int, count: int = 1, *, is_shared: bool = False) -> bool:
    """Try to lock *count* bytes without blocking; return whether they are locked."""
    kind = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
    try:
        with needed_call("lockf"):
            fcntl.lockf(descriptor, kind | fcntl.LOCK_NB, count, start)
    except OSError as error:
        if error.errno in (errno.EACCES, errno.EAGAIN):
            return False
        raise
    return True


def unlock_bytes(descriptor: int, start: int, count: int = 1) -> None:
    """Unlock these bytes, if this process has locked them."""
    with needed_call("lockf"):
        fcntl.lockf(descriptor, fcntl.LOCK_UN, count, start)


def is_first_byte_locked(descriptor: int) -> bool:
    """Return whether another process has locked byte 0."""
    try:
        with needed_call("lockf"):
            os.lockf(descriptor, os.F_TEST, 1)  # It tests the file's position, which stays 0.
    except (BlockingIOError, PermissionError):
        return True
    return False


# ----------------------------------------------------------------------------- background processes


def spawn(arguments: Sequence[str], environment: Mapping[str, str], log: Path) -> int:
    """Start a process that appends its output to *log*, and return its id. Raises OSError."""
    streams = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
        (os.POSIX_SPAWN_OPEN, 1, str(log), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
        (os.POSIX_SPAWN_DUP2, 1, 2),
    ]
    # Popen would wait for a pipe to close, which a worker that is forked meanwhile keeps open.
    return posix_spawn(arguments[0], [*arguments], environment, file_actions=streams, setsigmask=())


def has_ended(child: int) -> bool:
    """Return whether the process *child* has ended. If so, it is reaped."""
    try:
        return waitpid(child, os.WNOHANG)[0] != 0
    except ChildProcessError:
        return True  # The program has reaped it, as gunicorn's master does.


def run_daemonized(claim: Callable[[], T]) -> T | None:
    """
    Fork, and return the result of *claim* in the child. The parent gets None, and then exits.

    *claim* tries to become the only process that runs the server; its result is true on success.

    Without the fork, a program that waits for all its children would wait for the server, and the
    server for the program.
    """
    if os.getppid() == 1:
        return claim()  # A program that is process 1 would adopt an orphan, and never reap it.
    read_end, write_end = os.pipe()
    with os.fdopen(read_end, "rb") as from_child, os.fdopen(write_end, "wb") as to_parent:
        if os.fork():
            to_parent.close()
            if not from_child.read():
                with suppress(ChildProcessError):  # The program may have passed on SIG_IGN.
                    os.wait()  # claim() failed, and a container may have no init to reap the child.
            return None
        if claimed := claim():
            with optional_call:
                os.setsid()
            to_parent.write(b"won")
        return claimed


def detach_from_parent() -> None:
    """Detach from the parent's terminal, and close the inherited sockets and pipes."""
    with optional_call:  # It may already lead a session.
        os.setsid()
    descriptor_directory = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"
    end = INHERITED_FILES_MAX
    with optional_call:
        end = 1 + max(map(int, os.listdir(descriptor_directory)))  # noqa: PTH208
    os.closerange(sys.stderr.fileno() + 1, end)


def terminate_self() -> None:
    """Let the main thread handle SIGTERM."""
    os.kill(os.getpid(), signal.SIGTERM)
