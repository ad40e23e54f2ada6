"""Forces the process of a failed server to exit, so that its supervisor can start it again."""

import faulthandler
import os
from contextlib import suppress
from functools import cache

EXIT_SECONDS_MAX = 20
"""How long the process may take to exit by itself. That is enough to finish a write to disk."""


@cache
def arm_exit_watchdog() -> None:
    """
    Exit with code 1 if the process still runs after :data:`EXIT_SECONDS_MAX`.

    The watchdog of ``faulthandler`` is a thread outside the interpreter, so no blocked thread, lock
    or signal handler can delay it. The traceback that it prints goes to /dev/null, because writing
    to a full pipe would block.
    """
    # If the system has run out of file descriptors or threads, continue without the watchdog.
    with suppress(OSError, RuntimeError):
        devnull = os.open(os.devnull, os.O_WRONLY)
        faulthandler.dump_traceback_later(EXIT_SECONDS_MAX, file=devnull, exit=True)
