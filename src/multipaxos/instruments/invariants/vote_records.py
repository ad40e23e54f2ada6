"""The invariant checkers' records of the ballots, votes and decision of each link."""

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
        """The fields of the ``chosen`` trace event, as plain JSON data."""
        fields = {"proposal_id": self.proposal_id, "value": self.value, "acceptors": self.acceptors}
        return {"instance": self.link, **plain(fields)}


@dataclass(slots=True)
class Ballot:
    """All that is known of one proposal number of one link."""

    value: Link | None = None
    acceptors: list[PeerID] = field(default_factory=list)
    """The servers that accepted, in chronological order."""
    accepted_by: int = 0
    """The acceptors as a bit set."""
    promises: int = 0
    """The bit set of the servers whose promises reached the proposer."""
    promises_at_accept: int = 0
    """*promises* when the Accept was sent. Stays 0 if a master has skipped phase 1."""
    is_accept_sent: bool = False


@dataclass(slots=True)
class LinkRecord:
    """All that was ever durable or sent about one link."""

    ballots: dict[ProposalID, Ballot] = field(default_factory=dict)
    promised: dict[PeerID, ProposalID] = field(default_factory=dict)
    """Each server's highest promise."""
    voter_incarnations: dict[PeerID, int] = field(default_factory=dict)
    """The incarnation in which each server voted. A disk loss starts a new incarnation."""
    unobserved_voters: int = 0
    """The bit set of the servers that may have voted during a gap in their trace."""
    early_votes: dict[tuple[PeerID, str], tuple[EarlyVote, int]] = field(default_factory=dict)
    """
    Pipelined votes, cast before the voter knew the previous link's decision.

    Maps the voter and the value's unique id to the vote and the voter's incarnation.
    """

    def ballot(self, proposal_id: ProposalID) -> Ballot:
        """Return what is known of *proposal_id*."""
        ballot = self.ballots.get(proposal_id)
        if ballot is None:
            ballot = self.ballots[proposal_id] = Ballot()
        return ballot
