"""
Lets our background threads write to the application's log, but never during a fork.

A stream such as stderr is locked while a thread writes to it. A child that is forked meanwhile
inherits the lock without the thread, and hangs at its first output. Celery and gunicorn fork their
workers at start-up, just when these threads log the most.
"""

import logging
from typing import Any

from typing_extensions import override

from multipaxos.system.fork_guard import ForkGuard

_fork_guard = ForkGuard()


class ForkSafeLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that makes a fork wait until the current message is written."""

    @override
    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        if self.isEnabledFor(level):
            with _fork_guard:
                self.logger.log(level, msg, *args, stacklevel=2, **kwargs)


log = ForkSafeLogger(logging.getLogger("multipaxos"))
