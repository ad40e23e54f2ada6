"""
A disk that keeps what was synced, and may lose or tear what was not.

A write goes to the system's cache, and a sync moves it to the platter sector by sector. The cache
survives a process crash. After a power failure the platter may hold none, all or some of the
unsynced sectors; the last case is a torn write.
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


class PowerCut(BaseException):
    """Kills a server's process immediately; only the cluster catches it."""


class Cut(Enum):
    """At which point of the next save the process dies."""

    BEFORE_SAVE = "before save"
    IN_SAVE = "in save"
    AFTER_SAVE = "after save"


SECTORS = 4
"""Sectors per record."""

RECENT_SAVES = 5
"""How many of its last states a disk keeps for faults that undo saves."""


class Copy(NamedTuple):
    """The *state* on a disk after so many *saves* of its file."""

    state: DurableState
    saves: int


@dataclass(slots=True)
class Rollback:
    """An old copy of the life *birth*: whether it *has run* since, and whether it *is caught*."""

    birth: str
    has_run: bool = False
    is_caught: bool = False


class SimulatedDisk:
    """
    A server's durable storage and its faults.

    State: the *state* and *history* of the last completed save, which must survive; the file's
    *life*, which counts each loss of votes; the *rollback* that it began with, if any; its *recent*
    states; the lock holder; and pending faults. *full* persists, while *fails*, *cut* and *stall*
    hit the next save. *amount*, from zero to one, is how far an interrupted save gets. *in_flight*
    is that save's outbox, if known; it becomes *survived* if a later process loads its state. Each
    save counts as *save_seconds* of *busy_seconds*, but only one in the background lets virtual
    time pass.

    It appends one record per save, and keeps the newest whole one on the *platter*, and the one
    that is only in the *cache*. A record with missing sectors is torn, so the reader skips it.
    """

    def __init__(self, state: DurableState | None = None) -> None:
        """Begin with *state* on the disk, or without a file."""
        self.state = self.platter = state
        self.cache: DurableState | None = None
        self.history: list[DecidedLink] = []
        self.life = 0
        self.rollback: Rollback | None = None
        self.recent: deque[Copy] = deque(maxlen=RECENT_SAVES)
        self.saves = 0
        self.save_seconds = 0.0
        self.busy_seconds = 0.0
        self.full = False
        self.fails = False
        self.cut: Cut | None = None
        self.amount = 0.5
        self.stall: Callable[[], None] | None = None
        self.in_flight: Outbox | None = None
        self.survived: Outbox | None = None
        self._dying = False
        self._holder: object | None = None

    @property
    def file_saves(self) -> int:
        """How many saves have led to the state; *saves* also counts those of lost files."""
        return self.recent[-1].saves if self.recent else 0

    @property
    def is_old_copy(self) -> bool:
        """Whether it holds a life that has forgotten saves, and has not found out."""
        return self.rollback is not None and not self.rollback.is_caught

    def open(self) -> "SimulatedStorage":
        """Open the file for one process: StorageError while another one holds it."""
        if self._holder is not None:
            raise StorageError("another process holds the state file: stop it first")
        storage = SimulatedStorage(self)
        self._holder = storage
        return storage

    def release(self) -> None:
        """Release the lock of a process that has ended."""
        self._holder = None
        self._dying = False

    def wipe(self) -> None:
        """Lose the file."""
        assert self._holder is None, "the file of a running server cannot be lost"
        self.state = self.platter = self.cache = None
        self.history = []
        self.in_flight = None
        self.life += 1
        self.rollback = None
        self.recent.clear()

    def load(self) -> DurableState | None:
        """Return the stored state. Raises InvariantViolation if a completed save was lost."""
        found = self._load()
        torn, self.in_flight = self.in_flight, None
        if found != self.state:
            save = torn.save if torn is not None else None
            if save is None or save.state != found:
                raise InvariantViolation(
                    SAVED_BEFORE_SENT,
                    None if self.state is None else self.state.instance,
                    f"a save of {self.state} returned; after a crash {found} is on the disk",
                )
            self._keep(save)
            self.survived = torn
        return found

    def write(self, holder: object, save: Save) -> None:
        """Keep *save* for *holder*, unless a fault is due: StorageError, or PowerCut."""
        assert holder is self._holder, "OneProcessOneFile: written without the lock"
        self.busy_seconds += self.save_seconds
        if self.stall or self.cut or self.fails or self.full:
            self._write_with_faults(save)
        else:
            self._write(save, dies=False, fails=False)
        self.in_flight = None
        self._keep(save)

    def _write_with_faults(self, save: Save) -> None:
        stall, self.stall = self.stall, None
        if stall is not None:
            stall()
        cut, self.cut = self.cut, None
        fails, self.fails = self.fails, False
        if cut is Cut.BEFORE_SAVE or (cut is Cut.IN_SAVE and self.in_flight is None):
            raise PowerCut
        if self.full:
            self.in_flight = None
        elif fails and self.in_flight is None:
            # The checkers could not account for this save, so it leaves nothing behind.
            raise StorageError("the disk reports an error: mend it and start the server again")
        self._write(save, dies=cut is Cut.IN_SAVE, fails=fails)
        self._dying = cut is Cut.AFTER_SAVE

    def die_if_due(self) -> None:
        """Raise PowerCut if the process dies right after the save that was just seen."""
        if self._dying:
            self._dying = False
            raise PowerCut

    def lose_power(self, amount: float) -> str:
        """
        Lose unsynced data except for a share *amount*. The process must be dead already.

        Return what was lost, in words: "lost writes", "torn write", or nothing.
        """
        sectors = int(amount * (SECTORS + 1))
        if self.cache is None or sectors >= SECTORS:
            self._sync()
            return ""
        self.cache = None
        return "torn write" if sectors else "lost writes"

    def _load(self) -> DurableState | None:
        """Return what a process finds, and make sure that it is durable."""
        # A dead process's writes are still in the cache; sync them before trusting them.
        self._sync()
        return self.platter

    def _write(self, save: Save, *, dies: bool, fails: bool) -> None:
        """Make *save* durable; die or fail on the way, or StorageError for a full disk."""
        if self.full:
            raise StorageError("the disk is full: make room and start the server again")
        self.cache = save.state
        if dies:
            raise PowerCut
        if fails:
            raise StorageError("the disk did not sync: mend it and start the server again")
        self._sync()

    def _sync(self) -> None:
        self.platter, self.cache = self.cache or self.platter, None

    def _keep(self, save: Save) -> None:
        before, self.state = self.state, save.state
        if before and before.birth != save.state.birth and before.founding == save.state.founding:
            self.life += 1  # Its server has given up its votes.
        self.history.extend(save.decided)
        self.saves += 1
        self.recent.append(Copy(save.state, self.file_saves + 1))
        if self.rollback is not None:
            self.rollback.has_run |= save.state.birth == self.rollback.birth
            self.rollback.is_caught |= save.state.birth != self.rollback.birth


class SimulatedStorage:
    """One process's handle on a disk; it stands in for a storage of :mod:`multipaxos.runtime`."""

    def __init__(self, disk: SimulatedDisk) -> None:
        """Write to *disk*."""
        self._disk = disk

    @property
    def saves(self) -> int:
        """How many saves have led to the state."""
        return self._disk.file_saves

    def load(self) -> DurableState | None:
        """Return what was saved last, or None."""
        return self._disk.load()

    def save(self, save: Save) -> None:
        """Keep *save*; StorageError when the disk is full or fails."""
        self._disk.write(self, save)

    def check(self) -> None:
        """Do nothing: no other program uses this disk."""

    def history(self, count: int) -> list[DecidedLink]:
        """Return the newest *count* decided links, the oldest of them first."""
        return self._disk.history[-count:] if count else []

    def close(self) -> None:
        """Release the lock."""
        self._disk.release()
