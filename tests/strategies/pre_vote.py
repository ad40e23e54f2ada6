"""
A sample user-defined strategy with its own messages and timer.

Like Raft's pre-vote, it polls the peers before it starts a round.
"""

from dataclasses import dataclass
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy


@dataclass(frozen=True)
class PreVote:
    """Proposer to all: tell me whether you would vote on this proposal."""

    proposal_id: ProposalID
    value: Link


@dataclass(frozen=True)
class Willing:
    """The reply, if the answer is yes: I would vote on *link*."""

    link: int


class PreVoting(BaseReplicatedValue):
    """Asks whether a quorum would vote before it begins a round."""

    strategy = Strategy(inside="master")  # Directly after the master's mixin in the MRO.

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.willing: set[PeerID] | None = None

    @override
    def start_round(self) -> None:
        self.willing = set()
        own_value = self.paxos.wish
        self.broadcast(PreVote(ProposalID(2, self.uid), own_value))
        self.set_timer(Timer("pre vote"), 0.1)

    def receive_pre_vote(self, envelope: Envelope, message: PreVote) -> None:
        """Reply if this server would vote."""
        if self.vote_refusal(message.proposal_id) is None:
            self.send(envelope.sender, Willing(self.instance))

    def receive_willing(self, envelope: Envelope, message: Willing) -> None:
        """Begin the round once a quorum is willing."""
        if self.willing is not None and message.link == self.instance:
            self.willing.add(envelope.sender)
            if self.quorums.can_decide(self.willing):
                self.timeout_pre_vote()

    def timeout_pre_vote(self) -> None:
        """Begin the round anyway: the others may lack this strategy."""
        is_pre_voting = self.willing is not None
        self.willing = None
        if is_pre_voting and self.may_propose():
            super().start_round()

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        self.willing = None
        super().instance_began(learned=learned)
