"""The ports through which the driver acts; each has a twin in the simulator."""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Protocol, TypeVar

from multipaxos.chain.effects import Answer, Applied, Changes, Save
from multipaxos.chain.links import DecidedLink, DurableState, Link
from multipaxos.chain.messages import Envelope
from multipaxos.errors import MultipaxosError
from multipaxos.machines.charter import Charter

K = TypeVar("K", bound=Hashable)


class StorageError(MultipaxosError):
    """The state cannot be read or made durable; the message says what to do about it."""


class NotStartedError(MultipaxosError):
    """The server cannot start; the message tells the operator why."""


class Messenger(Protocol):
    """Carries envelopes to other servers."""

    def send(self, envelope: Envelope) -> None:
        """Send *envelope*; it may be lost, duplicated or delayed. Network errors never raise."""


class Storage(Protocol):
    """Keeps one server's durable state and the history of decided links."""

    @property
    def saves(self) -> int:
        """How many saves have led to the state, once it is loaded."""

    def load(self) -> DurableState | None:
        """
        Return what was saved last, or None if nothing was ever saved.

        Raises StorageError for a state that is damaged, foreign or held by another process: never
        treats it as a missing one.
        """

    def save(self, save: Save) -> None:
        """
        Make *save* durable; return only once it would survive a power cut.

        Raises StorageError if that cannot be promised; then the server must stop.
        """

    def check(self) -> None:
        """Raise StorageError if another program has taken the files away. Not during a save."""

    def history(self, count: int) -> list[DecidedLink]:
        """Return the newest *count* stored decided links, oldest first."""

    def close(self) -> None:
        """Release the files and the lock."""


class Worker(Protocol):
    """Runs one save at a time in the background."""

    def begin(self, save: Callable[[], float], on_done: Callable[[], None]) -> None:
        """Start *save*; call *on_done* between two events once :meth:`wait` would not block."""

    def wait(self) -> float:
        """Block until the save has ended; return or raise what it did."""

    def close(self) -> None:
        """Release the worker; no save is running."""


class Clock(Protocol):
    """A monotonic clock, in seconds since an arbitrary instant."""

    def seconds(self) -> float:
        """Return the current time, counting any time that the machine was suspended."""

    def call_at(self, deadline: float, action: Callable[[K], None], key: K) -> None:
        """Call ``action(key)`` once *deadline* has passed, instead of an earlier call for *key*."""

    def cancel(self, key: Hashable) -> None:
        """Cancel the call for *key*, if there is one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """What a driver tells the server around it, and asks of it."""

    on_answer: Callable[[Answer], None]
    on_halt: Callable[[str], None]
    on_changes: Callable[[Changes | Applied], None] = lambda _: None
    on_warning: Callable[[str], None] = lambda _: None
    on_learned: Callable[[Link], None] = lambda _: None
    """Sees each link that is applied, before it is saved."""
    on_charter: Callable[[Charter], None] = lambda _: None
    """Receives the chain's members before anything is sent to them."""
    on_fault: Callable[[], None] = lambda: None
    """Called when an exception stops the driver; the exception still propagates."""
    on_idle: Callable[[], None] = lambda: None
    """Called when the driver takes events again after a save in the background."""
    on_saved: Callable[[float], None] = lambda _: None
    """Receives the seconds that each save took, by the *stopwatch*."""
    stopwatch: Callable[[], float] = lambda: 0.0
    peers_busy_seconds: Callable[[], float] = lambda: 0.0
    """Tells for how much longer a long message may keep the peers from answering."""
