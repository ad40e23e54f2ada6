"""
Interfaces to the network, disk, threads and clock for the driver.

Each interface has a real implementation, and a simulated one in the simulator.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Protocol, TypeVar

from multipaxos.chain.effects import Answer, AppliedCommands, Changes, CopyReport, Save
from multipaxos.chain.links import DecidedLink, DurableState, Link, RequestID
from multipaxos.chain.messages import Envelope
from multipaxos.errors import MultipaxosError
from multipaxos.machines.charter import Charter

K = TypeVar("K", bound=Hashable)


class StorageError(MultipaxosError):
    """The state cannot be read or made durable; the message says what to do about it."""


class LockedByOtherProcessError(StorageError):
    """Another process has locked the state."""


class StorageOptionError(StorageError):
    """The state does not match the server's options. The message uses their command-line names."""


class OtherMachineError(StorageOptionError):
    """The state belongs to another kind of state machine, *stored_kind*."""

    def __init__(self, message: str, stored_kind: str = "") -> None:
        super().__init__(message)
        self.stored_kind = stored_kind


class NotStartedError(MultipaxosError):
    """The server cannot start; the message tells the operator why."""


class Messenger(Protocol):
    """Sends messages to other servers."""

    def send(self, envelope: Envelope) -> None:
        """Send *envelope*; it may be lost, duplicated or delayed. Network errors never raise."""


class Storage(Protocol):
    """Stores one server's durable state, and the links that the cluster has agreed on."""

    @property
    def saves(self) -> int:
        """The number of saves that have led to the stored state. Call :meth:`load` first."""

    def load(self) -> DurableState | None:
        """
        Return what was saved last, or None if nothing was ever saved.

        Raises StorageError for a state that is damaged, belongs to another server or cluster, or is
        locked by another process. Such a state is never treated as a missing one.
        """

    def save(self, save: Save) -> None:
        """
        Make *save* durable; return only once it would survive a power cut.

        Raises StorageError if that cannot be promised; then the server must stop.
        """

    def note_slow_link(self, seconds: float) -> None:
        """Record that a link took *seconds* to apply, as it will whenever it is replayed."""

    def check(self) -> None:
        """
        Raise StorageError if another program has deleted or replaced the files.

        Do not call this during a save.
        """

    def history(self, count: int) -> list[DecidedLink]:
        """Return the last *count* stored links, oldest first."""

    def close(self) -> None:
        """Release the files and the lock."""


class SaveWorker(Protocol):
    """Runs one save at a time in the background."""

    def begin(self, save: Callable[[], float], on_done: Callable[[], None]) -> None:
        """
        Start running *save* in the background, and call *on_done* when it has finished.

        *on_done* is never called while the driver is in the middle of handling an event.
        """

    def wait(self) -> float:
        """Block until the save has ended; return its result, or raise its exception."""

    def close(self) -> None:
        """Release the worker. No save may be running."""


class Clock(Protocol):
    """A monotonic clock, in seconds since an arbitrary instant."""

    def seconds(self) -> float:
        """Return the current time, counting any time that the machine was suspended."""

    def call_at(self, deadline: float, action: Callable[[K], None], key: K) -> None:
        """
        Call ``action(key)`` once *deadline* has passed.

        If a call is already scheduled for the same *key*, the new call replaces it.
        """

    def cancel(self, key: Hashable) -> None:
        """Cancel the call for *key*, if there is one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DriverHost:
    """The callbacks through which a driver reports to the server that contains it."""

    on_answer: Callable[[Answer], None]
    """Receives the outcome of each request of this server's clients."""
    on_halt: Callable[[str], None]
    """Receives the reason if the driver stops by itself."""
    on_changes: Callable[[Changes | AppliedCommands], None] = lambda _: None
    """Receives the changes that each link makes, so that watching clients can be notified."""
    on_copy_report: Callable[[CopyReport], None] = lambda _: None
    """Receives what the processes with local copies must know, before any message or answer."""
    on_answer_delayed: Callable[[RequestID], None] = lambda _: None
    """Receives each request that is decided, but whose answer has to wait for local copies."""
    on_warning: Callable[[str], None] = lambda _: None
    """Receives a warning for the operator."""
    on_learned: Callable[[Link], None] = lambda _: None
    """Receives each link as it is applied, before it is saved."""
    on_cluster_config: Callable[[Charter], None] = lambda _: None
    """Receives the cluster's members and settings, before any message is sent to a new member."""
    on_exception: Callable[[], None] = lambda: None
    """Called when an exception stops the driver; the exception still propagates."""
    on_idle: Callable[[], None] = lambda: None
    """Called when a background save has finished and the driver can handle events again."""
    on_saved: Callable[[float], None] = lambda _: None
    """Receives the seconds that each save took, measured by the *stopwatch*."""
    stopwatch: Callable[[], float] = lambda: 0.0
    """Returns the time in seconds, for measuring saves."""
    peers_busy_seconds: Callable[[], float] = lambda: 0.0
    """
    Returns the number of seconds for which the other servers may still be slow to answer.

    A server is slow to answer while it is processing a very large message.
    """
