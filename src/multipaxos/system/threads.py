"""
Starts a thread from a daemon thread, which may still run while Python exits.

Early releases of Python 3.11, such as Debian's, crash if a thread first runs during that exit.
"""

import atexit
import threading
import time
from collections.abc import Callable

POLLS, POLL_SECONDS = 200, 0.005

_starting: set[threading.Thread] = set()
_exiting = threading.Event()


def start_daemon(work: Callable[[], object]) -> None:
    """Do *work* in a new thread. Raises RuntimeError while Python exits, as Python 3.12 does."""
    _starting.add(thread := threading.Thread(target=work, daemon=True))
    try:
        if _exiting.is_set():
            raise RuntimeError("no thread can start while Python exits")
        thread.start()
    finally:
        _starting.discard(thread)


@atexit.register
def _await_starts() -> None:
    _exiting.set()
    for _ in range(POLLS):
        if _starting:
            time.sleep(POLL_SECONDS)
