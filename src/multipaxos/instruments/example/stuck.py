"""
Ends the check of a copy whose code does not return.

A thread watches, and ends the whole process, because the copy might catch an exception.
"""

import os
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

SECONDS_MAX: float = 10
LOOKS = 20
"""The limit is counted in looks, so that time in which the process was suspended does not count."""
PATIENT = ("importlib._bootstrap", "bdb")
"""The copy may call these modules for as long as it likes: it imports, or is being debugged."""


@contextmanager
def ending_if_stuck(folder: Path) -> Iterator[None]:
    """Show the line and exit with code 1 if one call into the code in *folder* takes too long."""
    done = threading.Event()
    threading.Thread(target=_watch, args=(folder, threading.get_ident(), done)).start()
    try:
        yield
    finally:
        done.set()


def _watch(folder: Path, thread: int, done: threading.Event) -> None:
    call, looks = None, 0
    while not done.wait(SECONDS_MAX / LOOKS):
        frames = _frames_in(folder, sys._current_frames()[thread])  # noqa: SLF001 - documented.
        looks = looks + 1 if frames and frames[0][0] is call else 0
        call = frames[0][0] if frames else None
        if looks == LOOKS:
            lines = "".join(traceback.StackSummary.extract(iter(frames)).format())
            sys.stderr.write(
                f"Your code has not returned for {SECONDS_MAX:g} seconds. Is this an endless loop? "
                f"A method must not wait either; it can set a timer.\n{lines}"
            )
            sys.stderr.flush()
            os._exit(1)


def _frames_in(folder: Path, innermost: FrameType) -> list[tuple[FrameType, int]]:
    """Return the copy's calls with their lines, outermost first; none while it is excused."""
    frames: list[tuple[FrameType, int]] = []
    for frame, line in traceback.walk_stack(innermost):
        if Path(frame.f_code.co_filename).is_relative_to(folder):
            frames.insert(0, (frame, line))
        elif not frames and frame.f_globals.get("__name__") in PATIENT:
            break
    return frames
