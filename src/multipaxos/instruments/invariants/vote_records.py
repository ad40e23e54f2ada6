"""What is known of each link, as the checkers write it down."""

from dataclasses import dataclass, field
from typing import Any

from composable_paxos import PeerID, ProposalID
from multipaxos.chain.fast_dataclass import fast_dataclass
from multipaxos.chain.links import EarlyVote, Link
from multipaxos.trace.plain import plain


@fast_dataclass
class ChosenLink:
    """What was chosen for *link*: by *acceptors*, in the order in which they accepted."""

    link: int
    proposal_id: ProposalID
    value: Link
    acceptors: tuple[PeerID, ...]

    @property
    def traced(self) -> dict[str, Any]:
        """The fields of its ``chosen`` event."""
        fields = {"proposal_id": self.proposal_id, "value": self.value, "acceptors": self.acceptors}
        return {"instance": self.link, **plain(fields)}


@dataclass(slots=True)
class Ballot:
    """
    All that is known of one proposal number of one link.

    *value* is the value sent under it. *acceptors* lists its acceptors in order of time, and
    *accepted_by* is the same as a bit set. *promises* is the set of promises that reached its
    proposer, and *promises_at_accept* those it had when it sent Accept: 0 before then, and for number 1,
    which needs none.
    """

    value: Link | None = None
    acceptors: list[PeerID] = field(default_factory=list)
    accepted_by: int = 0
    promises: int = 0
    promises_at_accept: int = 0
    is_accept_sent: bool = False


@dataclass(slots=True)
class LinkRecord:
    """
    All that was ever durable or sent about one link.

    *ballots* holds its ballots by number. *promised* holds each server's highest promise, and
    *voter_incarnations* the life of the disk that it voted on. *unobserved_voters* is the set of servers that may have
    voted in a gap of a trace. *early_votes* holds the early votes by voter and tag, each with the life of
    the voter's disk.
    """

    ballots: dict[ProposalID, Ballot] = field(default_factory=dict)
    promised: dict[PeerID, ProposalID] = field(default_factory=dict)
    voter_incarnations: dict[PeerID, int] = field(default_factory=dict)
    unobserved_voters: int = 0
    early_votes: dict[tuple[PeerID, str], tuple[EarlyVote, int]] = field(default_factory=dict)

    def ballot(self, proposal_id: ProposalID) -> Ballot:
        """Return what is known of *proposal_id*."""
        ballot = self.ballots.get(proposal_id)
        if ballot is None:
            ballot = self.ballots[proposal_id] = Ballot()
        return ballot
