"""Learners that are wrong on purpose."""

from typing_extensions import override

from composable_paxos import Accepted, PaxosInstance, ProposalID, Resolution, Value
from multipaxos.instruments.bugs.bug import Model, bug
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    RESOLVED_MEANS_CHOSEN,
)


@bug("resolved-at-once", shortest={RESOLVED_MEANS_CHOSEN: (3, 11), AGREEMENT: (6, 340)})
class ResolvesAtOnce(PaxosInstance):
    """
    Treats one acceptance as a decision.

    Mistake: the learner believes a single acceptor. That value may never be chosen, yet a client is
    told that it was.

    Rule: a value is chosen when a quorum of acceptors has accepted one proposal (Paxos Made Simple,
    2.1 and 2.3).

    Met: where a server answers its client as soon as the entry is in its own log; and where reads
    are answered from what was received and not from what was committed.
    """

    @override
    def receive_accepted(self, message: Accepted) -> Resolution | None:
        # The correct learner waits until a quorum has accepted the same proposal.
        self.resolution = Resolution(
            proposal_id=message.proposal_id,
            value=message.value,
            acceptors=frozenset({message.acceptor}),
        )
        return self.resolution


@bug(
    "late-vote-misread",
    model=Model.CHAIN,  # Needs the whole replicated log, not just single-decree Paxos.
    breaks=(ONE_VALUE_PER_NUMBER, RESOLVED_MEANS_CHOSEN, AGREEMENT, ONE_READER),
    master=True,  # The servers elect a leader.
    plan={
        # The seed of a random configuration in which votes are late, and proposers do not wait.
        "variety": 61,
        "founded": True,  # The cluster is already bootstrapped.
        "faults": "calm",  # Inject no faults.
        "servers": 5,
        "clients": 8,
        "rate": 15.0,
        "seconds": 4.0,
    },
    not_explored=(
        "a proposer must start over with another value, then receive the votes of its previous "
        "round. That is too deep for the explorer; multipaxos simulate gets there."
    ),
)
class TakesAnyRoundForItsNewest(PaxosInstance):
    """
    Counts a late vote for its newest value.

    Mistake: an acceptance goes only to the proposer, which knows the value, so the message omits
    it. But the proposer may since have started another round, or restarted, with a different value.
    It then assumes that the quorum accepted that one.

    Rule: what is chosen is a proposal, a number with its value (Paxos Made Simple, 2.3). A proposer
    that no longer knows that number's value must ask.

    Met: where a reply is matched to "the request in flight", and not to the request that it names.
    """

    @override
    def value_of(self, proposal_id: ProposalID) -> Value:
        """Return the newest value, without super()'s check of its number."""
        # The server calls this method to fill in the value that an acceptance omits.
        return self.state.accepted_value if self.value is None else self.value
