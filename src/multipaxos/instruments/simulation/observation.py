"""The base class for additional observers of a simulated cluster, such as statistics or tests."""

from collections.abc import Iterable

from multipaxos.chain.effects import Answer, Outbox, Timer
from multipaxos.chain.events import Event
from multipaxos.chain.messages import Envelope
from multipaxos.runtime.monitoring import observers as observing
from multipaxos.runtime.monitoring.observers import Call


class ClusterObserver:
    """
    Sees what happens to all servers of a cluster; changes nothing.

    The methods of :class:`~multipaxos.runtime.driver.Observer` and of
    :class:`~multipaxos.instruments.simulation.network.NetworkObserver`: override those of
    interest. The others are never called, so that they cost nothing.
    """

    def delivered(self, envelope: Envelope) -> None:
        """Observe the arrival of *envelope*, before the protocol sees it."""

    def sent(self, envelope: Envelope) -> None:
        """Observe the departure of *envelope*."""

    def dropped(self, envelope: Envelope, reason: str) -> None:
        """Observe that *envelope* was dropped."""

    def duplicated(self, envelope: Envelope) -> None:
        """Observe that *envelope* was duplicated."""

    def saved(self, outbox: Outbox) -> None:
        """Observe that *outbox.save* is durable."""

    def happened(self, event: Event) -> None:
        """Observe a protocol event."""

    def timer_set(self, timer: Timer, seconds: float) -> None:
        """Observe that *timer* will fire in *seconds*."""

    def timer_cancelled(self, timer: Timer) -> None:
        """Observe that *timer* was cancelled."""

    def timer_fired(self, timer: Timer) -> None:
        """Observe that *timer* fired."""

    def answered(self, answer: Answer) -> None:
        """Observe an answer to a client."""

    def halted(self, reason: str) -> None:
        """Observe that a server halts for *reason*."""


_NOTHING: frozenset[object] = frozenset(vars(ClusterObserver).values())


def calls_of(name: str, observers: Iterable[object]) -> tuple[Call, ...]:
    """Return the method *name* of each of the *observers* that overrides it."""
    return observing.calls_of(name, observers, idle=_NOTHING)
