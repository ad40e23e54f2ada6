"""Quorums that are wrong on purpose: two of them may have no acceptor in common."""

from collections.abc import Collection
from typing import Self

from typing_extensions import override

from composable_paxos import PeerID, Quorums
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import AGREEMENT, PROGRESS, QUORUMS_INTERSECT


class UncheckedQuorums(Quorums):
    """Quorums of any size; :mod:`composable_paxos` rejects those that do not intersect."""

    @override
    def __post_init__(self) -> None:
        """Skip the check that the quorums intersect."""


@bug("one-promise-of-three", shortest={QUORUMS_INTERSECT: (0, 1), AGREEMENT: (4, 141)})
class PromisesOfTooFew(UncheckedQuorums):
    """
    Settles for promises from a minority.

    Mistake: "phase 1 only clears the way, so a few promises do". The few may not be among those
    that accepted the chosen value, and then report nothing.

    Rule: every quorum that promises intersects every quorum that accepts (Flexible Paxos, Howard et
    al., 2016, section 3). Of 3 acceptors, the 1 that promises may not be among the 2 that accept.

    Met: where flexible quorums are configured as two numbers and nobody adds them up; the safe way
    round, 3 promises and 1 acceptance, looks just as odd.
    """

    @classmethod
    def of(cls, acceptors: Collection[PeerID]) -> Self:
        """Use less than half of *acceptors* for phase 1, a majority for phase 2."""
        size = len(set(acceptors))
        return cls(
            acceptors=frozenset(acceptors),
            promise_size=max(1, (size - 1) // 2),
            accept_size=size // 2 + 1,
        )


@bug(
    "half-is-enough",
    plan={"faults": "rough", "servers": 4},
    bounds={"servers": 4},
    shortest={QUORUMS_INTERSECT: (0, 1), AGREEMENT: (8, 8_385)},
)
class HalfIsEnough(UncheckedQuorums):
    """
    Treats half of the servers as a majority.

    Mistake: the votes are compared with half of the servers by ``>=`` instead of ``>``. The two
    halves of an evenly split cluster then decide independently.

    Rule: a majority is more than half, so that any two have an acceptor in common (Paxos Made
    Simple, 2.1).

    Met: in clusters that grew from three to four, or that span two data centres evenly; with an odd
    number of servers the mistake never shows.
    """

    @classmethod
    def of(cls, acceptors: Collection[PeerID]) -> Self:
        """Use half of *acceptors*, rounded up, for both phases."""
        # This is the fewest votes that pass the test `votes >= servers / 2`: 2 of 4, but 2 of 3.
        half = (len(set(acceptors)) + 1) // 2
        return cls(acceptors=frozenset(acceptors), promise_size=half, accept_size=half)


@bug(
    "either-membership",
    breaks=(QUORUMS_INTERSECT, AGREEMENT, PROGRESS),
    plan={"faults": "rough", "servers": 5},
    bounds={"servers": 5},
    shortest={QUORUMS_INTERSECT: (0, 1), AGREEMENT: (9, 59_704)},
)
class EitherMembership(UncheckedQuorums):
    """
    Counts either the old or the new members.

    Mistake: the members change from A, B, C to C, D, E, "in the configuration file, one server
    after the other". Meanwhile A and B are a majority of the old ones, and D and E are one of the
    new ones. Each pair decides without the other.

    Rule: a change of the members is itself decided in the chain, and takes effect some links later;
    or the members change one at a time, so that an old and a new majority have a server in common
    (Lamport, Malkhi, Zhou, Reconfiguring a State Machine, 2010, section 3).

    Met: where a cluster is moved to other machines by editing a list; in early versions of systems
    whose members could be added two at a time.
    """

    @classmethod
    def of(cls, acceptors: Collection[PeerID]) -> Self:
        """Size both quorums as a majority of the old members, or of the equally many new ones."""
        membership_size = len(set(acceptors)) // 2 + 1
        majority = membership_size // 2 + 1
        return cls(acceptors=frozenset(acceptors), promise_size=majority, accept_size=majority)

    @override
    def have_promised(self, uids: Collection[PeerID]) -> bool:
        """Return whether *uids* are a majority of the old members, or of the new ones."""
        # No change of members takes place here; the cluster is always in the middle of one. Of
        # five servers, the first three stand for the old members, and the last three for the new.
        members = sorted(self.acceptors)
        membership_size = len(members) // 2 + 1
        return any(
            len(set(membership).intersection(uids)) >= self.promise_size
            for membership in (members[:membership_size], members[-membership_size:])
        )

    @override
    def have_accepted(self, uids: Collection[PeerID]) -> bool:
        """Apply the same test to acceptances."""
        return self.have_promised(uids)
