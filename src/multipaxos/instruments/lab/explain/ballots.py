"""Tracks each ballot's promises and acceptances, to explain a trace."""

from bisect import bisect_left, insort
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from composable_paxos import ProposalID
from multipaxos.trace import parse_proposal
from multipaxos.trace.descriptions.values import NO_PROPOSAL

BALLOTS_MAX = 1000
"""Maximum proposals kept per link. Only a hostile trace has more."""
VOTERS_MAX = 100
"""Maximum votes kept per proposal."""


@lru_cache(maxsize=4096)
def parse_proposal_id(proposal_id: str) -> ProposalID:
    """Parse *proposal_id* so that it can be compared."""
    return parse_proposal(proposal_id)


def _ballot_sort_key(ballot: "Ballot") -> ProposalID:
    return parse_proposal_id(ballot.proposal_id)


def proposer_of(proposal_id: str) -> str:
    """Return who issued *proposal_id*."""
    return parse_proposal_id(proposal_id).uid


@dataclass(frozen=True, slots=True)
class ReportedAcceptance:
    """What a promise reports: *accepted* is the acceptor's last proposal, and *value* its value."""

    accepted: str
    value: Any


@dataclass(slots=True)
class Ballot:
    """What the trace has shown so far of one proposal for one link."""

    link: int
    proposal_id: str
    promises: dict[str, ReportedAcceptance] = field(default_factory=dict)
    """The promises that reached the proposer, by acceptor."""
    accepted_by: dict[str, int] = field(default_factory=dict)
    """The event index of each acceptance, by acceptor."""
    refused_by: set[str] = field(default_factory=set)
    """The acceptors whose refusals reached the proposer."""
    value: Any = None
    """The value in the first Accept."""
    first_accept_index: int | None = None

    def record_promise(self, uid: str, report: ReportedAcceptance) -> None:
        """Record that the promise of *uid* reached the proposer. Repeats are ignored."""
        if len(self.promises) < VOTERS_MAX:
            self.promises.setdefault(uid, report)

    def record_acceptance(self, uid: str, event_index: int) -> None:
        """Record that *uid* accepted at *event_index*."""
        if len(self.accepted_by) < VOTERS_MAX:
            self.accepted_by.setdefault(uid, event_index)

    def record_refusal(self, uid: str) -> None:
        """Record that the proposer received a refusal from *uid*."""
        if len(self.refused_by) < VOTERS_MAX:
            self.refused_by.add(uid)

    @property
    def proposer(self) -> str:
        """The server that issued the number."""
        return proposer_of(self.proposal_id)

    @property
    def has_master_number(self) -> bool:
        """Whether the proposal number is 1, which is reserved for the master."""
        return parse_proposal_id(self.proposal_id).number == 1

    @property
    def reports(self) -> list[tuple[str, ReportedAcceptance]]:
        """The acceptances that were reported, and by whom, in the order of their arrival."""
        promises = self.promises.items()
        return [(uid, report) for uid, report in promises if report.accepted != NO_PROPOSAL]

    @property
    def highest_report(self) -> tuple[str, ReportedAcceptance] | None:
        """The highest acceptance that was reported, and by whom; None if there was none."""
        return max(self.reports, key=lambda item: parse_proposal_id(item[1].accepted), default=None)


class Ballots:
    """All proposals of a run, by link and number."""

    def __init__(self) -> None:
        self._by_link: dict[int, dict[str, Ballot]] = {}
        """The ballots of each link, in the order of their appearance."""
        self._sorted: dict[int, list[Ballot]] = {}
        """The ballots of each link, sorted by number."""

    def get_or_create(self, link: int, proposal_id: str) -> Ballot:
        """Return the ballot *proposal_id* of *link*, creating it if necessary."""
        ballots = self._by_link.setdefault(link, {})
        ballot = ballots.get(proposal_id)
        if ballot is None:
            ballot = Ballot(link, proposal_id)
            if len(ballots) < BALLOTS_MAX:
                ballots[proposal_id] = ballot
                insort(self._sorted.setdefault(link, []), ballot, key=_ballot_sort_key)
        return ballot

    def in_link(self, link: int) -> Mapping[str, Ballot]:
        """Return all ballots of *link*."""
        return self._by_link.get(link, {})

    def below(self, link: int, proposal_id: str) -> list[Ballot]:
        """Return the ballots of *link* below *proposal_id*, the highest first."""
        ballots = self._sorted.get(link, [])
        end = bisect_left(ballots, parse_proposal_id(proposal_id), key=_ballot_sort_key)
        return list(reversed(ballots[:end]))

    def proposal_ids(self, link: object) -> Collection[str]:
        """Return the numbers seen in *link*, or in all links if it is None."""
        if isinstance(link, int):
            return self._by_link.get(link, {}).keys()
        return {proposal_id for ballots in self._by_link.values() for proposal_id in ballots}
