"""
Lets this package's background threads write to the application's log, but never during a fork.

A stream such as stderr is locked while a thread writes to it. A child that is forked meanwhile
inherits the lock without the thread, and hangs at its first output. Celery and gunicorn fork their
workers at start-up, just when these threads log the most.
"""

import _thread
import logging
import os
from contextlib import suppress

FORK_WAIT_SECONDS = 10.0
"""After this time, a fork goes ahead, because the log's handler may wait for the forking thread."""

_logger = logging.getLogger("multipaxos")
_locks: dict[int, _thread.RLock] = {}
"""A lock for each process. gevent does not patch this type, so no greenlet runs during a fork."""


def log(level: int, message: str) -> None:
    """Log *message* under the logger ``multipaxos``."""
    with _process_lock():
        _logger.log(level, "%s", message, stacklevel=2)


def _process_lock() -> _thread.RLock:
    return _locks.setdefault(os.getpid(), _thread.RLock())


def _before_fork() -> None:
    _process_lock().acquire(timeout=FORK_WAIT_SECONDS)


def _after_fork() -> None:
    with suppress(RuntimeError):  # The wait has timed out.
        _process_lock().release()


if hasattr(os, "register_at_fork"):  # Platforms without it have no fork.
    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork, after_in_child=_locks.clear
    )
