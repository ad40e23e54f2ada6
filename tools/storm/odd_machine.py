"""
Run the program on a machine that is odd in one way: python odd_machine.py ODDITY server A ...

Neither the disk nor the clock of a real machine can be made so without harm to all else on it.
"""

import sys
import threading
import time
from itertools import cycle

from multipaxos.chain.effects import Save
from multipaxos.cli import main
from multipaxos.runtime.storage.base import FileStorage

SLOW_DISK = "slow-disk"
SLOW_SAVE_SECONDS = 0.05
JUMPING_CLOCK = "restless-clock"
STEPS_SECONDS = (3600, -3600)
STEADY_SECONDS = 0.5


def slow_down_disk() -> None:
    """Let each save take longer, as a disk does that others use much."""
    save = FileStorage.save

    def save_slowly(storage: FileStorage, what: Save) -> None:
        time.sleep(SLOW_SAVE_SECONDS)
        save(storage, what)

    FileStorage.save = save_slowly  # type: ignore[assignment, method-assign]


def start_clock_jumps() -> None:
    """Let somebody set the time of day, forwards and back, for as long as the program runs."""
    steps = cycle(STEPS_SECONDS)
    shift = 0
    true_time, true_time_ns = time.time, time.time_ns

    def step() -> None:
        nonlocal shift
        while True:
            shift = next(steps)
            time.sleep(STEADY_SECONDS)

    time.time = lambda: true_time() + shift
    time.time_ns = lambda: true_time_ns() + shift * 10**9
    threading.Thread(target=step, daemon=True).start()


HOST_FAULTS = {SLOW_DISK: slow_down_disk, JUMPING_CLOCK: start_clock_jumps}

if __name__ == "__main__":
    HOST_FAULTS[sys.argv.pop(1)]()
    main(prog_name="multipaxos")
