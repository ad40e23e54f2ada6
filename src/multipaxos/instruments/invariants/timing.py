"""I13: the chain's time, by which keys expire, never runs faster than true time."""

from math import inf

from multipaxos.chain.links import Link, Updates
from multipaxos.instruments.invariants.names import NOTHING_ENDS_EARLY
from multipaxos.instruments.invariants.violation import InvariantViolation

SECOND = 1_000_000
ROUNDING_SECONDS = 1e-6


class TimeWatch:
    """
    Compares the chain's time with true time, link by link.

    A link is proposed after the event began in which the one before it was chosen, and before it is
    chosen itself. So from a key's link to any later one, the chain's time may grow by as much as
    true time between these two instants. For a link that was proposed early, the first instant is
    the start of the event that proposed it.

    State: the chain's *time*; the start of the event that chose the last link; and the largest lag
    of the chain's time behind true time.
    """

    def __init__(self) -> None:
        """Begin before the first link."""
        self.time = 0.0
        self._last_began = 0.0
        self._furthest_behind = inf

    def chosen(
        self, number: int, link: Link, *, began: float, now: float, seen: float = inf
    ) -> None:
        """
        Check *link*, the chain's *number*-th, chosen *now* in an event that *began* then.

        *seen* is the start of the event that first showed it, if it has a tag.
        """
        if isinstance(link, Updates):
            self.time += link.passed / SECOND
            gained = self.time - now - self._furthest_behind
            earliest = min(self._last_began, seen)
            self._furthest_behind = min(self._furthest_behind, self.time - earliest)
            if gained > ROUNDING_SECONDS:
                raise InvariantViolation(
                    NOTHING_ENDS_EARLY,
                    number,
                    f"a key that an earlier link set ends {gained:.3f} s too early",
                )
        self._last_began = began
