"""A manual network, in which a script or a person chooses which message is delivered next."""

from collections.abc import Callable
from dataclasses import dataclass, field

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.network import LostBecause, SimulatedNetwork


class NoSuchMessageError(Exception):
    """No message in flight fits the description. The error lists those that are in flight."""


def describe_envelope(envelope: Envelope) -> str:
    """Return the sender, receiver and message type of *envelope*, such as ``A->B Prepare``."""
    return f"{envelope.sender}->{envelope.receiver} {type(envelope.message).__name__}"


@dataclass(eq=False)
class ManualNetwork:
    """
    Lets a script or a person deliver, drop, duplicate and delay single messages.

    An undelivered message is either *held* for manual delivery, or in transit in *network*. A
    partition does not drop held messages, but they cannot be delivered until it ends.
    """

    network: SimulatedNetwork[Envelope]
    number: Callable[[Envelope], int]
    """A function that returns the number by which the run's trace identifies an envelope."""
    held: list[Envelope] = field(default_factory=list)
    """The messages that await manual delivery, in the order in which they were sent."""

    def undelivered(self) -> list[Envelope]:
        """Return all undelivered messages: first those held here, then those in the network."""
        in_transit = self.network.under_way()
        return [*self.held, *in_transit]

    def find(self, sender: PeerID, receiver: PeerID, kind: str) -> Envelope:
        """Return the oldest held message of type *kind* that *sender* sent to *receiver*."""
        for envelope in self.held:
            if describe_envelope(envelope) == f"{sender}->{receiver} {kind}":
                return envelope
        raise NoSuchMessageError(
            f"no {kind} from {sender} to {receiver} is in flight; in flight: {self.describe()}"
        )

    def find_by_number(self, number: int) -> Envelope:
        """Return the undelivered message numbered *number*, whether held or in transit."""
        for envelope in self.undelivered():
            if self.number(envelope) == number:
                return envelope
        in_flight = ", ".join(
            f"#{self.number(undelivered)} {describe_envelope(undelivered)}"
            for undelivered in self.undelivered()
        )
        raise NoSuchMessageError(
            f"no message #{number} is in flight; in flight: {in_flight or 'nothing'}"
        )

    def describe(self) -> str:
        """Return a string that lists the held messages, oldest first."""
        return ", ".join(map(describe_envelope, self.held)) or "nothing"

    def deliver(self, envelope: Envelope) -> None:
        """Deliver *envelope* now. Raises NoSuchMessageError if a partition blocks it."""
        is_reachable = self.network.wires.carry(envelope.sender, envelope.receiver)
        if not is_reachable:
            raise NoSuchMessageError(
                f"a partition keeps {envelope.sender} from reaching {envelope.receiver}"
            )
        self._remove(envelope)
        self.network.arrive(envelope)

    def drop(self, envelope: Envelope) -> None:
        """Drop *envelope*."""
        self._remove(envelope)
        self.network.observer.dropped(envelope, LostBecause.LOSS)

    def duplicate(self, envelope: Envelope) -> None:
        """Duplicate *envelope*; if it is held, the copy is held right behind it."""
        self.network.observer.duplicated(envelope)
        index = self._held_index(envelope)
        if index is None:
            self.network.carry(envelope)  # Schedules another delivery.
        else:
            self.held.insert(index + 1, envelope)

    def delay(self, envelope: Envelope, seconds: float | None = None) -> None:
        """Deliver *envelope* in *seconds*; by default the network model sets the delay."""
        self._remove(envelope)
        self.network.carry(envelope, delay_seconds=seconds)

    def hold_all(self) -> None:
        """Take all messages in transit off the network, and hold them for manual delivery."""
        for envelope in self.network.under_way():
            self.network.take(envelope)
            self.held.append(envelope)

    def _remove(self, envelope: Envelope) -> None:
        index = self._held_index(envelope)
        if index is None:
            self.network.take(envelope)
        else:
            del self.held[index]

    def _held_index(self, envelope: Envelope) -> int | None:
        return next((index for index, held in enumerate(self.held) if held is envelope), None)
