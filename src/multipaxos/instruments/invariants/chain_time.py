"""Checks that the chain's replicated clock, by which keys expire, never outruns real time."""

from math import inf

from multipaxos.chain.links import Link, Updates
from multipaxos.instruments.invariants.names import NOTHING_ENDS_EARLY
from multipaxos.instruments.invariants.violation import InvariantViolation

MICROSECONDS_PER_SECOND = 1_000_000
ROUNDING_SECONDS = 1e-6


class ChainTimeChecker:
    """
    Compares the chain's time with real time (in the simulator: virtual time), link by link.

    A link is proposed after the start of the event that chose the previous link, and before it is
    chosen itself. (An event is a server's handling of one message, request or timeout.) So from the
    link that sets a key to any later link, the chain's time may grow by as much as real time
    between these two instants. For a pipelined link, the first instant is the start of the event
    that proposed it. For the link of a slow Lua script, it is the script's call.
    """

    def __init__(self) -> None:
        self.time = 0.0
        """The chain's time."""
        self._last_event_started_at = 0.0
        """When the event began that chose the last link."""
        self._lowest_offset = inf
        """The chain's time minus real time, at the moment when it lagged the most."""

    def check_chosen(
        self,
        number: int,
        link: Link,
        *,
        event_started_at: float,
        now: float,
        created_at: float = inf,
    ) -> None:
        """
        Check the link *number*, chosen *now* in an event that began at *event_started_at*.

        If *link* may have been created before the previous link was chosen, *created_at* is the
        earliest possible time.
        """
        if isinstance(link, Updates):  # Only a batch of client requests advances the clock.
            elapsed_microseconds = link.passed
            self.time += elapsed_microseconds / MICROSECONDS_PER_SECOND
            gained_seconds = self.time - now - self._lowest_offset
            earliest = min(self._last_event_started_at, created_at)
            self._lowest_offset = min(self._lowest_offset, self.time - earliest)
            if gained_seconds > ROUNDING_SECONDS:
                raise InvariantViolation(
                    NOTHING_ENDS_EARLY,
                    number,
                    f"a key that an earlier link set ends {gained_seconds:.3f} s too early",
                )
        self._last_event_started_at = event_started_at
