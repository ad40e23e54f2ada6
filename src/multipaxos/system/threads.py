"""
Starts a thread from a daemon thread, which may still run while Python exits.

Early releases of Python 3.11, such as Debian's, crash if a thread first runs during that exit.
"""

import _thread
import atexit
import os
import threading
import time
from collections.abc import Callable

POLLS, POLL_SECONDS = 200, 0.005

_starting: list[int] = []
"""The id of the process for each thread that has yet to run."""
_exiting = threading.Event()


def start_daemon(work: Callable[[], object]) -> None:
    """Do *work* in a new thread. Raises RuntimeError while Python exits, as Python 3.12 does."""

    def run() -> None:
        _starting.remove(process)
        work()

    _starting.append(process := os.getpid())
    try:
        if _exiting.is_set():
            raise RuntimeError("no thread can start while Python exits")  # noqa: TRY301
        # Thread.start would wait, and under gevent that runs other code in the middle of a fork.
        _thread.start_new_thread(run, ())
    except RuntimeError:
        _starting.remove(process)
        raise


@atexit.register
def _await_starts() -> None:
    _exiting.set()
    for _ in range(POLLS):
        if os.getpid() in _starting:
            time.sleep(POLL_SECONDS)
