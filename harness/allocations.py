"""Starts tracing memory allocations in a way that is safe under pytest."""

import faulthandler
import tracemalloc


def start_tracing() -> None:
    """
    Start ``tracemalloc``, after ending the watchdog that pytest starts for each test.

    On a busy machine that thread may begin just as the tracing stops, which crashes Python 3.11.
    The test's time limit still holds.
    """
    faulthandler.cancel_dump_traceback_later()
    tracemalloc.start()
