"""The simulated twin of the thread in which a server saves while its disk is slow."""

from collections.abc import Callable

from multipaxos.instruments.simulation.clock import SimulatedClock
from multipaxos.instruments.simulation.disks.disk import Disk
from multipaxos.runtime.ports import StorageError


class SimulatedWorker:
    """
    A :class:`~multipaxos.runtime.ports.Worker` whose saves take the *disk*'s time on a *clock*.

    The write happens at the end of that time, so a process that dies earlier loses it. State: the
    save that was begun.
    """

    def __init__(self, disk: Disk, clock: SimulatedClock) -> None:
        """Begin without a save."""
        self._disk = disk
        self._clock = clock
        self._save: Callable[[], float] | None = None

    def begin(self, save: Callable[[], float], on_done: Callable[[], None]) -> None:
        """Call *on_done* when the disk has had time for *save*."""
        self._save = save
        self._clock.call_later(self._disk.save_seconds, on_done)

    def wait(self) -> float:
        """Perform the save now; return or raise what it does."""
        save, self._save = self._save, None
        if save is None:
            raise StorageError("the process died during a save")
        return save()

    def close(self) -> None:
        """Drop the save, if one was begun."""
        self._save = None
