"""Notes jobs in files, which no fault of the servers affects."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

URL = os.environ["REDIS_URL"]
FIRST = int(os.environ.get("FIRST", "0"))
HAS_DETOURS = Path("detours").exists()
"""If so, each tenth job fails once, and another tenth is sent with a delay."""


def run(number: int) -> int:
    """Do the job with this *number*, which is also its result."""
    if HAS_DETOURS and number % 10 == 0 and not (failed := Path(f"failed-{number}")).exists():
        failed.touch()
        raise RuntimeError("the first try fails")
    _note("runs.txt", number)
    return number


def is_delayed(number: int) -> bool:
    """Tell whether to send this job with a delay."""
    return HAS_DETOURS and number % 10 == 1


def numbers() -> Iterator[int]:
    """Yield the numbers of the jobs to send. One counts as sent when the next is asked for."""
    for number in range(FIRST, FIRST + int(os.environ["JOBS"])):
        if Path("enough").exists():
            return
        yield number
        _note("sent.txt", number)
        time.sleep(float(os.environ["PAUSE_SECONDS"]))


def check(results: list[object]) -> None:
    """Fail unless these are the *results* of the jobs, in order."""
    assert results == [*range(FIRST, FIRST + len(results))], results


def _note(name: str, number: int) -> None:
    with Path(name).open("a") as file:
        file.write(f"{number} {os.environ['INSTANCE']} {time.time()}\n")
