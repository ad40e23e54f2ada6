"""I10: at one instant at most one server believes that it may answer reads alone."""

from collections.abc import Callable

from composable_paxos import PeerID
from multipaxos.instruments.invariants.names import ONE_READER
from multipaxos.instruments.invariants.quorums import in_words
from multipaxos.instruments.invariants.violation import InvariantViolation, blame

ROUNDING_SECONDS = 1e-6
"""The tolerance for rounding when the readings of two clocks are compared."""


class LeaseWatch:
    """
    Checks after each event that no two servers trust a lease.

    A server starts to trust a lease only during one of its own events. So it is enough to check
    that server and those that trusted one at the last check.
    """

    def __init__(self) -> None:
        """Begin with no lease holder."""
        self._believing: dict[PeerID, Callable[[], bool]] = {}
        """The servers that trusted a lease at the last check, each with a function to ask again."""

    def look(self, uid: PeerID, believes: Callable[[], bool], *, link: int | None = None) -> None:
        """Check *uid* after its event, which may concern *link*."""
        if not believes():
            self._believing.pop(uid, None)
            return
        others = {other: asks for other, asks in self._believing.items() if other != uid and asks()}
        self._believing = {uid: believes, **others}
        check_believers([*self._believing], link=link)


def check_believers(believers: list[PeerID], *, link: int | None = None) -> None:
    """Raise InvariantViolation if *believers* has more than one server."""
    if len(believers) > 1:
        names = sorted(believers)
        raise InvariantViolation(
            ONE_READER,
            link,
            f"{in_words(names)} each trust a lease at one instant: either would answer reads "
            "alone, and one of them with what the other has overwritten",
        )


def check_respected(
    *, master: PeerID, trusted_seconds: float, follower: PeerID, respected_seconds: float
) -> None:
    """
    Check that a *follower* that knows of a lease respects it for as long as its *master* trusts it.

    Both durations are what remains now, in true time.
    """
    if respected_seconds + ROUNDING_SECONDS < trusted_seconds:
        deed = f"trusts its lease for another {trusted_seconds:.4f} s"
        why = (
            f", but {follower} respects it for only {respected_seconds:.4f} s: {follower} could "
            f"help elect a second master while {master} still answers reads alone"
        )
        raise blame(ONE_READER, None, master, deed, why)
