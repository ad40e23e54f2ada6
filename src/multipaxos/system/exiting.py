"""
Detects whether the ``atexit`` handlers of this process have begun.

Python has no such function, and it calls the newest handler first. So our handler is registered as
late as possible: when the main thread has returned, and Python is about to join the other threads.
"""

import atexit
import threading

_main_has_returned = threading.Event()
_handlers_have_begun = threading.Event()


def is_exiting() -> bool:
    """Return whether the process is exiting. That is false while non-daemon threads still run."""
    if _handlers_have_begun.is_set():
        return True
    if not _main_has_returned.is_set():
        return False
    # Another thread may have registered a still newer handler.
    return all(thread.daemon or not thread.is_alive() for thread in threading.enumerate())


def _note_return_of_main() -> None:
    _main_has_returned.set()
    atexit.register(_handlers_have_begun.set)


try:
    # concurrent.futures uses the same hook.
    threading._register_atexit(_note_return_of_main)  # type: ignore[attr-defined]  # noqa: SLF001
except (AttributeError, RuntimeError):  # The hook is missing, or has been called already.
    _note_return_of_main()
