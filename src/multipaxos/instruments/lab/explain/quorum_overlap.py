"""What the page's quorum lens shows: each decision, and where a proposal's quorums meet."""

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
    names_with_have,
    truncate,
)

ILLEGAL_CHOICE = "broken"
"""The proposer has asked for what the rules forbid."""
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
    """The instant of a *choice*, on a link on which the *voters* vote."""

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
    """The highest lower proposal that anybody had accepted: by whom, and whether it was chosen."""

    proposal_id: str
    acceptors: tuple[str, ...]
    value: str
    chosen: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """
    The first Accept of a proposal: what its proposer knew, and what it chose.

    *place* is its position in the trace. *promised* lists the acceptors that promised, *reports*
    their acceptances, and *choice* the freedom that this left. *meets* is the highest lower
    proposal that anybody accepted, and *witness* the acceptor that accepted that one and promised
    this one.
    """

    place: int
    link: int
    proposal_id: str
    proposer: str
    value: str
    promised: tuple[str, ...]
    reports: tuple[tuple[str, ReportedAcceptance], ...]
    choice: str
    meets: PriorProposal | None
    witness: tuple[str, ...]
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
    paragraph = f"{explain_choice(cluster, ballot)} {_describe_overlap(ballot, prior, common_acceptors)}".strip()
    return Proposal(
        place=ballot.first_accept_index,
        link=ballot.link,
        proposal_id=ballot.proposal_id,
        proposer=ballot.proposer,
        value=describe_value(ballot.value),
        promised=tuple(sorted(ballot.promises)),
        reports=tuple(sorted(ballot.reports)),
        choice=ILLEGAL_CHOICE
        if RULE_BROKEN_MARKER in paragraph
        else classify_choice(cluster, ballot),
        meets=prior,
        witness=common_acceptors,
        text=truncate(add_bug_notice(cluster.bug, "", paragraph)[1], PARAGRAPH_LENGTH_MAX),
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
    proposal, prior_id = format_proposal(ballot.proposal_id), format_proposal(prior.proposal_id)
    outcome = (
        "a quorum, so it was chosen" if prior.chosen else "no quorum, so it was not chosen yet"
    )
    paragraph = (
        f"{names_with_have(prior.acceptors)} accepted {prior_id} with {prior.value}: {outcome}."
    )
    if common_acceptors:
        verb = "is" if len(common_acceptors) == 1 else "are"
        return f"{paragraph} {join_names(common_acceptors)} {verb} in that group and also promised {proposal}."
    if prior.chosen:
        return (
            f"{paragraph} Nobody among them promised {proposal} first: the two quorums do not meet."
        )
    return f"{paragraph} The quorum of {proposal} includes none of them, and need not."
