"""The clock of a replica's server, which ``clock_hook.py`` reads from a file."""

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from pathlib import Path

from multipaxos.system.clock import boot_seconds


class StoppableClock:
    """A clock that runs with the true time, except while it is stopped. *path* is its file."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lost_seconds = 0.0
        path.touch()
        self._publish(reading_max=inf)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the clock. Afterwards it goes on from the same reading."""
        reading = boot_seconds() - self._lost_seconds
        self._publish(reading_max=reading)
        yield
        self._lost_seconds = boot_seconds() - reading
        self._publish(reading_max=inf)

    def _publish(self, *, reading_max: float) -> None:
        with self.path.open("r+b") as file:  # The servers have mapped it, so it must not shrink.
            file.write(struct.pack("dd", self._lost_seconds, reading_max))
