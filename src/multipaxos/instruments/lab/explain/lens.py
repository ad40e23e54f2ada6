"""What the page's quorum lens shows: each decision, and where a proposal's quorums meet."""

from dataclasses import asdict, dataclass
from typing import Any

from multipaxos.instruments.lab.explain.ballots import Ballot, Report
from multipaxos.instruments.lab.explain.bug_rules import BROKEN, say_what_breaks
from multipaxos.instruments.lab.explain.choice import choice_in_words, choice_of
from multipaxos.instruments.lab.explain.state import Choice, ClusterState
from multipaxos.trace import plain
from multipaxos.trace.words.values import (
    PARAGRAPH_LENGTH_MAX,
    clipped,
    joined,
    number,
    value,
    who_has,
)

BREAKS = "broken"
"""The proposer has asked for what the rules forbid."""
RENAMED = {"place": "event", "proposal_id": "proposal", "promised": "promised_by"}
"""The fields that have another name in JSON."""


def plain_fields(record: Any) -> dict[str, object]:
    """Return the fields of the dataclass *record* as JSON data."""
    return asdict(
        record, dict_factory=lambda pairs: {RENAMED.get(n, n): plain(v) for n, v in pairs}
    )


@dataclass(frozen=True, slots=True)
class Decision:
    """The instant of a *choice*, on a link on which the *voters* vote."""

    choice: Choice
    voters: tuple[str, ...]

    def plain(self) -> dict[str, object]:
        """Return the decision as JSON data."""
        return {
            "event": self.choice.place,
            "link": self.choice.link,
            "proposal": self.choice.proposal_id,
            "value": value(self.choice.value),
            "acceptors": list(self.choice.acceptors),
            "voters": list(self.voters),
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Meeting:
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
    reports: tuple[tuple[str, Report], ...]
    choice: str
    meets: Meeting | None
    witness: tuple[str, ...]
    text: str

    def plain(self) -> dict[str, object]:
        """Return the proposal as JSON data."""
        reports = [
            {"server": uid, "accepted": report.accepted, "value": value(report.value)}
            for uid, report in self.reports
        ]
        return plain_fields(self) | {"reports": reports}


def proposal_of(past: ClusterState, ballot: Ballot) -> Proposal:
    """Describe *ballot* at the moment of its first Accept."""
    assert ballot.asked is not None
    meets = _meeting(past, ballot)
    accepted = () if meets is None else meets.acceptors
    witness = tuple(uid for uid in sorted(ballot.promised) if uid in accepted)
    said = f"{choice_in_words(past, ballot)} {_meeting_in_words(ballot, meets, witness)}".strip()
    return Proposal(
        place=ballot.asked,
        link=ballot.link,
        proposal_id=ballot.proposal_id,
        proposer=ballot.proposer,
        value=value(ballot.value),
        promised=tuple(sorted(ballot.promised)),
        reports=tuple(sorted(ballot.reports)),
        choice=BREAKS if BROKEN in said else choice_of(past, ballot),
        meets=meets,
        witness=witness,
        text=clipped(say_what_breaks(past.bug, "", said)[1], PARAGRAPH_LENGTH_MAX),
    )


def _meeting(past: ClusterState, ballot: Ballot) -> Meeting | None:
    lower = past.ballots.below(ballot.link, ballot.proposal_id)
    below = next((other for other in lower if other.accepted), None)
    if below is None:
        return None
    return Meeting(
        proposal_id=below.proposal_id,
        acceptors=tuple(sorted(below.accepted)),
        value=value(below.value),
        chosen=past.is_chosen(ballot.link, below.proposal_id),
    )


def _meeting_in_words(ballot: Ballot, meets: Meeting | None, witness: tuple[str, ...]) -> str:
    if meets is None:
        return ""
    n, below = number(ballot.proposal_id), number(meets.proposal_id)
    was = "a quorum, so it was chosen" if meets.chosen else "no quorum, so it was not chosen yet"
    said = f"{who_has(meets.acceptors)} accepted {below} with {meets.value}: {was}."
    if witness:
        verb = "is" if len(witness) == 1 else "are"
        return f"{said} {joined(witness)} {verb} in that group and also promised {n}."
    if meets.chosen:
        return f"{said} Nobody among them promised {n} first: the two quorums do not meet."
    return f"{said} The quorum of {n} includes none of them, and need not."
