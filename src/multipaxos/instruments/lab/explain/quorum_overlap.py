"""
Describe the decisions and proposals in a trace, for the web UI's view of overlapping quorums.

For each proposal, the view shows which acceptors promised it after accepting a lower proposal.
"""

from dataclasses import asdict, dataclass
from typing import Any

from multipaxos.instruments.lab.explain.ballots import Ballot, ReportedAcceptance
from multipaxos.instruments.lab.explain.bug_rules import RULE_BROKEN_MARKER, add_bug_notice
from multipaxos.instruments.lab.explain.state import ChosenValue, ClusterState
from multipaxos.instruments.lab.explain.value_choice import classify_choice, explain_choice
from multipaxos.trace import plain
from multipaxos.trace.descriptions.values import (
    PARAGRAPH_LENGTH_MAX,
    describe_value,
    format_proposal,
    join_names,
    join_names_with_has_or_have,
    truncate,
)

ILLEGAL_CHOICE = "broken"
"""The proposer chose a value that Paxos forbids."""
JSON_FIELD_NAMES = {"place": "event", "proposal_id": "proposal", "promised": "promised_by"}
"""The fields that have another name in JSON."""


def fields_to_json(record: Any) -> dict[str, object]:
    """Return the fields of the dataclass *record* as JSON data."""
    return asdict(
        record,
        dict_factory=lambda pairs: {
            JSON_FIELD_NAMES.get(key, key): plain(item) for key, item in pairs
        },
    )


@dataclass(frozen=True, slots=True)
class Decision:
    """A chosen value, and all servers that may vote on its link."""

    choice: ChosenValue
    voters: tuple[str, ...]

    def plain(self) -> dict[str, object]:
        """Return the decision as JSON data."""
        return {
            "event": self.choice.place,
            "link": self.choice.link,
            "proposal": self.choice.proposal_id,
            "value": describe_value(self.choice.value),
            "acceptors": list(self.choice.acceptors),
            "voters": list(self.voters),
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class PriorProposal:
    """The highest accepted proposal below a given proposal."""

    proposal_id: str
    acceptors: tuple[str, ...]
    value: str
    chosen: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """What a proposer knew when it sent a proposal's first Accept, and the value that it chose."""

    place: int
    """The index of that Accept in the trace."""
    link: int
    proposal_id: str
    proposer: str
    value: str
    promised: tuple[str, ...]
    """The acceptors that promised this proposal."""
    reports: tuple[tuple[str, ReportedAcceptance], ...]
    """The earlier acceptances that the promises reported, by acceptor."""
    choice: str
    """Whether the proposer was free to choose a value; see :func:`classify_choice`."""
    meets: PriorProposal | None
    """The highest lower proposal that any server accepted."""
    witness: tuple[str, ...]
    """The overlap: the acceptors that accepted the lower proposal and promised this proposal."""
    text: str

    def plain(self) -> dict[str, object]:
        """Return the proposal as JSON data."""
        reports = [
            {"server": uid, "accepted": report.accepted, "value": describe_value(report.value)}
            for uid, report in self.reports
        ]
        return fields_to_json(self) | {"reports": reports}


def explain_proposal(cluster: ClusterState, ballot: Ballot) -> Proposal:
    """Describe *ballot* at the moment of its first Accept."""
    assert ballot.first_accept_index is not None
    prior = _find_prior_proposal(cluster, ballot)
    prior_acceptors = () if prior is None else prior.acceptors
    common_acceptors = tuple(uid for uid in sorted(ballot.promises) if uid in prior_acceptors)
    choice_text = explain_choice(cluster, ballot)
    overlap_text = _describe_overlap(ballot, prior, common_acceptors)
    paragraph = f"{choice_text} {overlap_text}".strip()
    choice = ILLEGAL_CHOICE if RULE_BROKEN_MARKER in paragraph else classify_choice(cluster, ballot)
    # If a rule is broken, name the deliberate bug that the user has turned on.
    _, text = add_bug_notice(cluster.bug, rule_id="", paragraph=paragraph)
    return Proposal(
        place=ballot.first_accept_index,
        link=ballot.link,
        proposal_id=ballot.proposal_id,
        proposer=ballot.proposer,
        value=describe_value(ballot.value),
        promised=tuple(sorted(ballot.promises)),
        reports=tuple(sorted(ballot.reports)),
        choice=choice,
        meets=prior,
        witness=common_acceptors,
        text=truncate(text, PARAGRAPH_LENGTH_MAX),
    )


def _find_prior_proposal(cluster: ClusterState, ballot: Ballot) -> PriorProposal | None:
    lower_ballots = cluster.ballots.below(ballot.link, ballot.proposal_id)
    prior = next((other for other in lower_ballots if other.accepted_by), None)
    if prior is None:
        return None
    return PriorProposal(
        proposal_id=prior.proposal_id,
        acceptors=tuple(sorted(prior.accepted_by)),
        value=describe_value(prior.value),
        chosen=cluster.is_chosen(ballot.link, prior.proposal_id),
    )


def _describe_overlap(
    ballot: Ballot, prior: PriorProposal | None, common_acceptors: tuple[str, ...]
) -> str:
    if prior is None:
        return ""
    proposal = format_proposal(ballot.proposal_id)
    prior_id = format_proposal(prior.proposal_id)
    if prior.chosen:
        outcome = "a quorum, so it was chosen"
    else:
        outcome = "no quorum, so it was not chosen yet"
    acceptors_have = join_names_with_has_or_have(prior.acceptors)
    paragraph = f"{acceptors_have} accepted {prior_id} with {prior.value}: {outcome}."
    if common_acceptors:
        verb = "is" if len(common_acceptors) == 1 else "are"
        return (
            f"{paragraph} {join_names(common_acceptors)} {verb} in that group and also promised "
            f"{proposal}."
        )
    if prior.chosen:
        return (
            f"{paragraph} Nobody among them promised {proposal} first: the two quorums do not meet."
        )
    return f"{paragraph} The quorum of {proposal} includes none of them, and need not."
