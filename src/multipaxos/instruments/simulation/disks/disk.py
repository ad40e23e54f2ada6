"""
A simulated disk that keeps what was synced, and may lose or tear what was not.

A write goes to the page cache, and a sync moves it to the disk sector by sector. The cache survives
a process crash. After a power failure the disk may hold none, all or some of the unsynced sectors;
the last case is a torn write.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.links import DecidedLink, DurableState
from multipaxos.instruments.invariants.names import SAVED_BEFORE_SENT
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.runtime.ports import StorageError


class SimulatedCrash(BaseException):
    """Raised to kill a simulated server immediately. Only the simulator itself catches it."""


class CrashPoint(Enum):
    """At which point of the next save the process dies."""

    BEFORE_SAVE = "before save"
    IN_SAVE = "in save"
    AFTER_SAVE = "after save"


SECTORS_PER_SAVE = 4
"""The number of disk sectors that one save writes."""

RECENT_SAVES_MAX = 5
"""How many of its latest states a disk keeps, so that a fault can roll it back to one."""


class DiskImage(NamedTuple):
    """A copy of a disk: its *state*, and the number of *saves* that had led to it."""

    state: DurableState
    saves: int


@dataclass(slots=True)
class Rollback:
    """Tracks what happens after a server's disk has been replaced with an older image."""

    incarnation_id: str
    """The random id that the server had when the copy was made. It changes with a new identity."""
    has_run_undetected: bool = False
    """Whether the server has run on the old copy, unaware that its latest Paxos votes are lost."""
    is_detected: bool = False
    """Whether the server has noticed that its disk is an old copy, and taken a new identity."""


class SimulatedDisk:
    """
    A server's durable storage and its faults.

    It models a file with one record per save. *synced_state* holds the newest durable record, and
    *unsynced_state* a record that is written but not yet synced. A record with missing sectors is
    torn, and is ignored when the state is loaded.
    """

    def __init__(self, state: DurableState | None = None) -> None:
        """Begin with *state* on the disk, or without a file."""
        self.state = state
        """What the last completed save wrote. It must survive every fault."""
        self.synced_state = state
        self.unsynced_state: DurableState | None = None
        self.history: list[DecidedLink] = []
        """The decided log entries that were saved."""
        self.life = 0
        """The incarnation number: how often the server has lost its disk or changed identity."""
        self.rollback: Rollback | None = None
        """The record of the rollback, if the disk was replaced by an old copy."""
        self.recent_images: deque[DiskImage] = deque(maxlen=RECENT_SAVES_MAX)
        self.saves = 0
        self.save_seconds = 0.0
        """
        How long a save takes. That time passes on the simulated clock only if the server saves in a
        background thread.
        """
        self.busy_seconds = 0.0
        """The total time spent in saves. The server uses it to measure the speed of its disk."""
        self.is_full = False
        """Whether every save fails, until this is reset."""
        self.fails_next_save = False
        """Whether the next save fails."""
        self.crash_point: CrashPoint | None = None
        """At which point of the next save the process dies, if it does."""
        self.written_fraction = 0.5
        """How far an interrupted save gets, from zero to one."""
        self.before_next_save: Callable[[], None] | None = None
        """Called before the next save, to pause the process there."""
        self.in_flight_outbox: Outbox | None = None
        """The outbox of the save in progress, or None if unknown."""
        self.recovered_outbox: Outbox | None = None
        """The outbox of an interrupted save whose data survived, and was loaded at a restart."""
        self.outbox_event_began = 0.0
        """The virtual time at which the event of either outbox began."""
        self._crash_is_due = False
        self._lock_holder: object | None = None
        """The storage that holds the lock on the file, if any."""

    @property
    def file_saves(self) -> int:
        """The number of saves in the current file's history. A wipe resets it, unlike *saves*."""
        return self.recent_images[-1].saves if self.recent_images else 0

    @property
    def has_undetected_rollback(self) -> bool:
        """Whether the disk was rolled back to an old copy, and its server has not noticed."""
        return self.rollback is not None and not self.rollback.is_detected

    def open(self) -> "SimulatedStorage":
        """Open the file for one process. Raises StorageError while another process holds it."""
        if self._lock_holder is not None:
            raise StorageError("another process holds the state file: stop it first")
        storage = SimulatedStorage(self)
        self._lock_holder = storage
        return storage

    def release(self) -> None:
        """Release the lock of a process that has ended."""
        self._lock_holder = None
        self._crash_is_due = False

    def wipe(self) -> None:
        """Delete the file."""
        assert self._lock_holder is None, "the file of a running server cannot be lost"
        self.state = self.synced_state = self.unsynced_state = None
        self.history = []
        self.in_flight_outbox = None
        self.life += 1
        self.rollback = None
        self.recent_images.clear()

    def load(self) -> DurableState | None:
        """Return the stored state. Raises InvariantViolation if a completed save was lost."""
        loaded = self._load()
        interrupted = self.in_flight_outbox
        self.in_flight_outbox = None
        if loaded != self.state:
            save = interrupted.save if interrupted is not None else None
            if save is None or save.state != loaded:
                link = None if self.state is None else self.state.instance
                raise InvariantViolation(
                    SAVED_BEFORE_SENT,
                    link,
                    f"a save of {self.state} returned; after a crash {loaded} is on the disk",
                )
            self._record_save(save)
            self.recovered_outbox = interrupted
        return loaded

    def write(self, holder: object, save: Save) -> None:
        """
        Store *save*. *holder* must be the storage that holds the lock on the file.

        If a fault is due, raise StorageError or SimulatedCrash.
        """
        assert holder is self._lock_holder, "OneProcessOneFile: written without the lock"
        self.busy_seconds += self.save_seconds
        if self.before_next_save or self.crash_point or self.fails_next_save or self.is_full:
            self._write_with_faults(save)
        else:
            self._write(save, dies=False, fails=False)
        self.in_flight_outbox = None
        self._record_save(save)

    def _write_with_faults(self, save: Save) -> None:
        stall = self.before_next_save
        self.before_next_save = None
        if stall is not None:
            stall()
        crash_point = self.crash_point
        self.crash_point = None
        fails = self.fails_next_save
        self.fails_next_save = False
        if crash_point is CrashPoint.BEFORE_SAVE:
            raise SimulatedCrash
        if crash_point is CrashPoint.IN_SAVE and self.in_flight_outbox is None:
            raise SimulatedCrash
        if self.is_full:
            self.in_flight_outbox = None
        elif fails and self.in_flight_outbox is None:
            # Fail without writing anything. Otherwise the written state could turn up after a
            # restart. The invariant checkers could not account for that state, because there is no
            # record (``in_flight_outbox``) of the event that produced it.
            raise StorageError("the disk reports an error: mend it and start the server again")
        self._write(save, dies=crash_point is CrashPoint.IN_SAVE, fails=fails)
        self._crash_is_due = crash_point is CrashPoint.AFTER_SAVE

    def crash_if_due(self) -> None:
        """Raise SimulatedCrash if a crash is due right after the save that just finished."""
        if self._crash_is_due:
            self._crash_is_due = False
            raise SimulatedCrash

    def lose_power(self, surviving_fraction: float) -> str:
        """
        Simulate a power failure, which keeps *surviving_fraction* of the unsynced data.

        The process must be dead already. Return a description of the damage: "lost writes", "torn
        write", or an empty string if there is none.
        """
        sectors = int(surviving_fraction * (SECTORS_PER_SAVE + 1))
        if self.unsynced_state is None or sectors >= SECTORS_PER_SAVE:
            self._sync()
            return ""
        self.unsynced_state = None
        return "torn write" if sectors else "lost writes"

    def _load(self) -> DurableState | None:
        """Return the state that a starting process finds, and make that state durable."""
        # A dead process's writes are still in the cache; sync them before trusting them.
        self._sync()
        return self.synced_state

    def _write(self, save: Save, *, dies: bool, fails: bool) -> None:
        """Make *save* durable, unless the disk is full, the process *dies* or the sync *fails*."""
        if self.is_full:
            raise StorageError("the disk is full: make room and start the server again")
        self.unsynced_state = save.state
        if dies:
            raise SimulatedCrash
        if fails:
            raise StorageError("the disk did not sync: mend it and start the server again")
        self._sync()

    def _sync(self) -> None:
        self.synced_state = self.unsynced_state or self.synced_state
        self.unsynced_state = None

    def _record_save(self, save: Save) -> None:
        before = self.state
        self.state = save.state
        if before and before.birth != save.state.birth and before.founding == save.state.founding:
            # The birth has changed within the same cluster (``founding``). The server has dropped
            # its Paxos promises and acceptances, and rejoins as if it had lost its disk.
            self.life += 1
        self.history.extend(save.decided)
        self.saves += 1
        self.recent_images.append(DiskImage(save.state, self.file_saves + 1))
        if self.rollback is not None:
            if save.state.birth == self.rollback.incarnation_id:
                self.rollback.has_run_undetected = True
            else:
                self.rollback.is_detected = True


class SimulatedStorage:
    """One process's handle on a disk; it stands in for a storage of :mod:`multipaxos.runtime`."""

    def __init__(self, disk: SimulatedDisk) -> None:
        self._disk = disk

    @property
    def saves(self) -> int:
        """How many saves have led to the state."""
        return self._disk.file_saves

    def load(self) -> DurableState | None:
        """Return what was saved last, or None."""
        return self._disk.load()

    def note_slow_link(self, seconds: float) -> None:
        """Ignore that a link was slow to apply, since this storage replays no links on load."""

    def save(self, save: Save) -> None:
        """Store *save*. Raises StorageError if the disk is full or fails."""
        self._disk.write(self, save)

    def check(self) -> None:
        """Do nothing: no other program uses this disk."""

    def history(self, count: int) -> list[DecidedLink]:
        """Return the last *count* decided entries of the replicated log, oldest first."""
        return self._disk.history[-count:] if count else []

    def close(self) -> None:
        """Release the lock."""
        self._disk.release()
