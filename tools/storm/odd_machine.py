"""
Run ``multipaxos`` with a slow disk or a jumping clock: python odd_machine.py FAULT server A ...

The faults are patched into this process, since real ones would affect the whole machine.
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
    """Delay each save, as a busy disk does."""
    save = FileStorage.save

    def save_slowly(storage: FileStorage, what: Save) -> None:
        time.sleep(SLOW_SAVE_SECONDS)
        save(storage, what)

    FileStorage.save = save_slowly  # type: ignore[assignment, method-assign]


def start_clock_jumps() -> None:
    """Make the wall clock jump forwards and back for as long as the program runs."""
    steps = cycle(STEPS_SECONDS)
    shift = 0
    true_time = time.time
    true_time_ns = time.time_ns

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
