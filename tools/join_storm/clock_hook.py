"""
Lets the storm stop the clock of a replica's server, as a paused virtual machine may.

The server runs this file before it imports anything else. The file that CLOCK_FILE names has two
numbers: the seconds that the clock has lost, and the reading that it cannot pass.
"""

import mmap
import os
import time
from pathlib import Path


def install() -> None:
    """Replace the clock of this process."""
    with Path(os.environ["CLOCK_FILE"]).open("r+b") as clock_file:
        numbers = memoryview(mmap.mmap(clock_file.fileno(), 0)).cast("d")
    read_clock = time.clock_gettime

    def read_stoppable_clock(clock: int) -> float:
        lost_seconds, reading_max = numbers
        return min(read_clock(clock) - lost_seconds, reading_max)

    vars(time)["clock_gettime"] = read_stoppable_clock


if __name__ == "__main__":
    install()
