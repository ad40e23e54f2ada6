"""Checks the invariant ONE_READER: at most one server at a time relies on a lease for reads."""

from collections.abc import Callable

from composable_paxos import PeerID
from multipaxos.instruments.invariants.names import ONE_READER
from multipaxos.instruments.invariants.quorums import format_names
from multipaxos.instruments.invariants.violation import InvariantViolation, server_violation

ROUNDING_SECONDS = 1e-6
"""The tolerance for rounding when the readings of two clocks are compared."""
STOPPED_CLOCK_RATE = 1e-6
"""
The rate of a simulated clock that stands still. It is above zero, so that timers stay scheduled.

The invariant assumes running clocks, so it says nothing about the lease of such a server.
"""


class LeaseChecker:
    """
    Checks after each event that no two servers trust a lease (consider their own lease valid).

    A server starts to trust a lease only during one of its own events. So it is enough to check
    that server and the lease holders of the last check.
    """

    def __init__(self) -> None:
        self._lease_holders: dict[PeerID, Callable[[], bool]] = {}
        """The servers that trusted a lease at the last check, each with a function to ask again."""

    def check_server(
        self, uid: PeerID, trusts_lease: Callable[[], bool], *, link: int | None = None
    ) -> None:
        """Check *uid* after its event. *link* is the log index to report in a violation."""
        if not trusts_lease():
            self._lease_holders.pop(uid, None)
            return
        others = {
            other: still_trusts
            for other, still_trusts in self._lease_holders.items()
            if other != uid and still_trusts()
        }
        self._lease_holders = {uid: trusts_lease, **others}
        check_single_lease_holder([*self._lease_holders], link=link)


def check_single_lease_holder(holders: list[PeerID], *, link: int | None = None) -> None:
    """Raise InvariantViolation if *holders* has more than one server."""
    if len(holders) > 1:
        names = sorted(holders)
        raise InvariantViolation(
            ONE_READER,
            link,
            f"{format_names(names)} each trust a lease at one instant: either would answer reads "
            "alone, and one of them with what the other has overwritten",
        )


def check_lease_respected(
    *, master: PeerID, trusted_seconds: float, follower: PeerID, respected_seconds: float
) -> None:
    """
    Check that a *follower* waits out a known lease for as long as the *master* trusts it.

    Both durations are what remains now, in real time rather than by the servers' clocks.
    """
    if respected_seconds + ROUNDING_SECONDS < trusted_seconds:
        action = f"trusts its lease for another {trusted_seconds:.4f} s"
        why = (
            f", but {follower} respects it for only {respected_seconds:.4f} s: {follower} could "
            f"help elect a second master while {master} still answers reads alone"
        )
        raise server_violation(ONE_READER, link=None, server=master, action=action, why=why)
