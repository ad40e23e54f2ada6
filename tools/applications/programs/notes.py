"""
Records which numbered jobs the test applications have sent and run.

The records are local files, so server faults cannot affect them. The test driver controls the
applications through environment variables and flag files ("detours", "enough").
"""

import os
import time
from collections.abc import Iterator
from pathlib import Path

URL = os.environ["REDIS_URL"]
FIRST = int(os.environ.get("FIRST", "0"))
"""The number of the first job to send."""
HAS_DETOURS = Path("detours").exists()
"""Whether every tenth job fails once, and another tenth of the jobs is sent with a delay."""


def run(number: int) -> int:
    """Do the job with this *number*, which is also its result."""
    if HAS_DETOURS and number % 10 == 0:
        failure_marker = Path(f"failed-{number}")
        if not failure_marker.exists():
            failure_marker.touch()
            raise RuntimeError("the first try fails")
    _record("runs.txt", number)
    return number


def is_delayed(number: int) -> bool:
    """Return whether to send this job with a delay."""
    return HAS_DETOURS and number % 10 == 1


def numbers() -> Iterator[int]:
    """Yield the job numbers to send. A job is recorded as sent when the generator resumes."""
    for number in range(FIRST, FIRST + int(os.environ["JOBS"])):
        if Path("enough").exists():
            return
        yield number
        _record("sent.txt", number)
        time.sleep(float(os.environ["PAUSE_SECONDS"]))


def check(results: list[object]) -> None:
    """Fail unless these are the *results* of the jobs, in order."""
    assert results == [*range(FIRST, FIRST + len(results))], results


def _record(name: str, number: int) -> None:
    with Path(name).open("a") as file:
        file.write(f"{number} {os.environ['INSTANCE']} {time.time()}\n")
