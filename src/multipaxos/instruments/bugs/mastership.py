"""
Deliberate bugs in which a server skips phase 1 when that is not safe.

Only the master may skip it, once per link, with proposal number 1.
"""

from typing_extensions import override

from composable_paxos import LOWEST, ProposalID
from multipaxos.chain.events import Reason, Refusal
from multipaxos.chain.position import LOWEST_ORDINARY_NUMBER
from multipaxos.chain.replicated_value import (
    MASTERS_NUMBER,
    BaseReplicatedValue,
)
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import AGREEMENT, ONE_VALUE_PER_NUMBER, VALUE_IS_SAFE


@bug(
    "lease-guards-the-log",
    master=True,
    # With group commit, an Accept is sent before its proposer's vote is saved. The bug would then
    # break another invariant first.
    plan={"without": ("group-commit",)},
    bounds={"writes": 0},
    shortest={VALUE_IS_SAFE: (6, 40)},
)
class TrustsItsLeaseForTheLog(BaseReplicatedValue):
    """
    Skips phase 1 because it holds the lease.

    Mistake: "nobody else may propose while I hold the lease, so there is nothing to ask". A lease
    assumes good clocks and no old messages in flight. If either assumption fails, the master
    overwrites what was chosen.

    Rule: safety must not depend on time (Paxos Made Simple, 2.4: progress may). A master may skip
    phase 1 only where it has been done, or under a number that it alone owns and below which
    nothing was accepted (section 3).

    Met: in many systems with leader leases; in the program that this project descends from, two
    masters at once decided two values for one instance.
    """

    @override
    def start_round(self) -> None:
        """Send Accept at once while the lease runs, skipping super()'s phase 1."""
        if self.lease is None:
            super().start_round()
            return
        number = max(self.paxos.highest_seen.number + 1, LOWEST_ORDINARY_NUMBER)
        accept = self.paxos.skip_prepare(ProposalID(number, self.uid), self.paxos.wish)
        self.send_accept(accept)


@bug(
    "number-one-twice",
    master=True,
    bounds={"proposers": 1, "crashes": 1, "firings": 2},
    shortest={ONE_VALUE_PER_NUMBER: (8, 262)},
)
class UsesNumberOneTwice(BaseReplicatedValue):
    """
    Reuses the master's number after a crash.

    Mistake: number 1 of each link needs no phase 1, so the master uses it, even if it already did
    before a crash. Some accept the first value under it, some the second.

    Rule: a proposal is a number and one value (Paxos Made Simple, 2.2), also across a crash of its
    proposer (2.5). The right to skip phase 1 is for one value; if the server's own acceptor has
    promised anything in this instance, it may be used up.

    Met: where a leader's term outlives its process, and with it a counter that does not.
    """

    @override
    def start_round(self) -> None:
        """Use number 1 whenever the chain names this server as the master."""
        # super() also requires that this server was elected since its last start, and that it has
        # neither proposed nor promised anything in this instance.
        if self.master == self.uid:
            number_one = ProposalID(MASTERS_NUMBER, self.uid)
            self.send_accept(self.paxos.skip_prepare(number_one, self.paxos.wish))
        else:
            super().start_round()


@bug(
    "number-one-for-all",
    breaks=(ONE_VALUE_PER_NUMBER, VALUE_IS_SAFE, AGREEMENT),
    bounds={"writes": 2},
    shortest={ONE_VALUE_PER_NUMBER: (2, 6)},
)
class TakesNumberOne(BaseReplicatedValue):
    """
    Lets anybody use the master's number.

    Mistake: every proposer skips phase 1 with number 1, like the master, and acceptors do not check
    who owns it. Two that do so at once act as two masters.

    Rule: the right to skip phase 1 has one owner in each instance; the earlier links determine who
    that is (MastersNumber; Paxos Made Simple, 3: a single leader, and it has executed phase 1 for
    the instances to come).

    Met: where the first term, epoch or view needs no election, and a node that restarts empty
    begins with it.
    """

    @override
    def start_round(self) -> None:
        """Use number 1 while it is free, without super()'s check of its owner."""
        if self.founding is None or self.paxos.state.promised_id > LOWEST:
            super().start_round()
            return
        number_one = ProposalID(MASTERS_NUMBER, self.uid)
        self.send_accept(self.paxos.skip_prepare(number_one, self.paxos.wish))

    @override
    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        refusal = super().vote_refusal(proposal_id)
        is_about_its_owner = refusal is not None and refusal.reason is Reason.NUMBER_ONE
        return None if is_about_its_owner else refusal
