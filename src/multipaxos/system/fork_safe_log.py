"""
Lets our background threads write to the application's log, but never during a fork.

A stream such as stderr is locked while a thread writes to it. A child that is forked meanwhile
inherits the lock without the thread, and hangs at its first output. Celery and gunicorn fork their
workers at start-up, just when these threads log the most.
"""

import _thread
import logging
import os
from contextlib import suppress
from typing import Any

from typing_extensions import override

WAIT_SECONDS = 10.0
"""After this time, a fork or a message goes ahead, because a handler may wait for its thread."""

_locks: dict[int, _thread.RLock] = {}
"""A lock for each process. gevent does not patch this type, so no greenlet runs during a fork."""


class ForkSafeLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that makes a fork wait until the current message is written."""

    @override
    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        if not self.isEnabledFor(level):
            return
        _acquire()
        try:
            self.logger.log(level, msg, *args, stacklevel=2, **kwargs)
        finally:
            _release()


log = ForkSafeLogger(logging.getLogger("multipaxos"))


def _process_lock() -> _thread.RLock:
    return _locks.setdefault(os.getpid(), _thread.RLock())


def _acquire() -> None:
    _process_lock().acquire(timeout=WAIT_SECONDS)


def _release() -> None:
    with suppress(RuntimeError):  # The wait has timed out.
        _process_lock().release()


if hasattr(os, "register_at_fork"):  # Platforms without it have no fork.
    os.register_at_fork(before=_acquire, after_in_parent=_release, after_in_child=_locks.clear)
