"""
Aborts the test of a student's edited copy of our example Paxos server, if their code hangs.

A watchdog thread exits the whole process, because the user's code might catch an exception.
"""

import os
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

CALL_SECONDS_MAX: float = 10
POLLS_MAX = 20
"""The limit is counted in polls, so that time in which the process was suspended does not count."""
EXEMPT_MODULES = ("importlib._bootstrap", "bdb")
"""Time in these modules is not limited: the user's code is importing, or is being debugged."""


@contextmanager
def exit_if_stuck(folder: Path) -> Iterator[None]:
    """Show the line and exit with code 1 if one call into the code in *folder* takes too long."""
    done = threading.Event()
    threading.Thread(target=_watch, args=(folder, threading.get_ident(), done)).start()
    try:
        yield
    finally:
        done.set()


def _watch(folder: Path, thread: int, done: threading.Event) -> None:
    previous_frame: FrameType | None = None
    polls = 0
    while not done.wait(CALL_SECONDS_MAX / POLLS_MAX):
        frames = _user_frames(folder, sys._current_frames()[thread])  # noqa: SLF001 - documented.
        outermost_frame = frames[0][0] if frames else None
        if frames and outermost_frame is previous_frame:
            polls += 1
        else:
            polls = 0
        previous_frame = outermost_frame
        if polls == POLLS_MAX:
            lines = "".join(traceback.StackSummary.extract(iter(frames)).format())
            sys.stderr.write(
                f"Your code has not returned for {CALL_SECONDS_MAX:g} seconds. "
                "Is this an endless loop? "
                f"A method must not wait either; it can set a timer.\n{lines}"
            )
            sys.stderr.flush()
            os._exit(1)


def _user_frames(folder: Path, innermost: FrameType) -> list[tuple[FrameType, int]]:
    """Return the user's frames and line numbers, outermost first; none within an exempt module."""
    frames: list[tuple[FrameType, int]] = []
    for frame, line in traceback.walk_stack(innermost):
        if Path(frame.f_code.co_filename).is_relative_to(folder):
            frames.insert(0, (frame, line))
        elif not frames and frame.f_globals.get("__name__") in EXEMPT_MODULES:
            break
    return frames
