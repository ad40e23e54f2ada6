"""
Starts daemon threads safely, even if Python exits or gevent patches the process meanwhile.

Early releases of Python 3.11, such as Debian's, crash if a thread first runs during that exit.
"""

import _thread
import atexit
import os
import sys
import threading
import time
from collections.abc import Callable

EXIT_POLLS = 200
"""How many times the exit handler checks for threads that have yet to run."""
POLL_SECONDS = 0.005

_starting_thread_pids: list[int] = []
"""The id of the process for each thread that has yet to run."""
_exiting = threading.Event()


def start_daemon(work: Callable[[], object]) -> None:
    """Do *work* in a new thread. Raises RuntimeError while Python exits, as Python 3.12 does."""

    def run() -> None:
        _starting_thread_pids.remove(pid)
        work()

    pid = os.getpid()
    _starting_thread_pids.append(pid)
    try:
        if _exiting.is_set():
            raise RuntimeError("no thread can start while Python exits")  # noqa: TRY301
        # Thread.start would wait, and under gevent that runs other code in the middle of a fork.
        _thread.start_new_thread(run, ())
    except RuntimeError:
        _starting_thread_pids.remove(pid)
        raise


def gevent_safe_sleep_function() -> Callable[[float], object]:
    """
    Return a ``sleep`` for a thread that starts now, which no later patch by gevent changes.

    A real thread crashes the process if it wakes from gevent's ``sleep`` while Python exits.
    """
    never_released = _thread.allocate_lock()
    never_released.acquire()
    return lambda seconds: never_released.acquire(timeout=seconds)


def are_threads_greenlets() -> bool:
    """Return whether gevent has patched this process, so that its threads share one real thread."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("threading")


def may_gevent_patch() -> bool:
    """Return whether gevent's patches are imported but not applied, as in gunicorn's new worker."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and not monkey.is_module_patched("socket")


@atexit.register
def _await_starts() -> None:
    _exiting.set()
    for _ in range(EXIT_POLLS):
        if os.getpid() in _starting_thread_pids:
            time.sleep(POLL_SECONDS)
