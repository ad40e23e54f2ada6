"""The base class for additional observers of a simulated cluster, such as statistics or tests."""

from multipaxos.chain.effects import Answer, Outbox, Timer
from multipaxos.chain.events import Event
from multipaxos.chain.messages import Envelope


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


IDLE: frozenset[object] = frozenset(vars(ClusterObserver).values())
"""The methods that an observer has not overridden."""
