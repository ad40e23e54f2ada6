"""Makes a fork wait for another thread's work, whose locks the child would inherit for ever."""

import _thread
import os
from contextlib import suppress

WAIT_SECONDS = 10.0
"""After this time, a waiting thread goes ahead, because the work may depend on that thread."""


class ForkGuard:
    """A context manager, within which no other thread forks. It lasts as long as the process."""

    def __init__(self) -> None:
        self._locks: dict[int, _thread.RLock] = {}
        """By process id. gevent does not patch this type, so no greenlet runs during a fork."""
        if hasattr(os, "register_at_fork"):  # Platforms without it have no fork.
            os.register_at_fork(
                before=self.__enter__,
                after_in_parent=self.__exit__,
                after_in_child=self._locks.clear,
            )

    def __enter__(self) -> None:
        self._lock().acquire(timeout=WAIT_SECONDS)

    def __exit__(self, *_: object) -> None:
        with suppress(RuntimeError):  # The wait has timed out.
            self._lock().release()

    def _lock(self) -> _thread.RLock:
        return self._locks.setdefault(os.getpid(), _thread.RLock())
