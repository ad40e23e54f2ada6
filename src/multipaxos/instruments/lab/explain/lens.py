"""
The quorum lens: which acceptors made a decision, and where quorums overlap.

The quorum of any chosen lower number shares a server with the quorum that promised a higher one.
That server is the witness: it reports what it accepted.
"""

from typing import Any, TypeAlias

from multipaxos.instruments.lab.explain.ballots import Ballot
from multipaxos.instruments.lab.explain.bug_rules import BROKEN, say_what_breaks
from multipaxos.instruments.lab.explain.choice import BREAKS, choice_in_words, choice_of
from multipaxos.instruments.lab.explain.state import Choice, ClusterState
from multipaxos.trace.words.values import (
    NOTHING,
    PARAGRAPH_LENGTH_MAX,
    clipped,
    joined,
    number,
    value,
    who_has,
)

Record: TypeAlias = dict[str, Any]
"""JSON data, with the fields that :mod:`multipaxos.instruments.lab.run` lists."""


def decision_of(past: ClusterState, choice: Choice) -> Record:
    """Describe the instant of *choice*."""
    return {
        "event": choice.place,
        "link": choice.link,
        "proposal": choice.proposal_id,
        "value": value(choice.value),
        "acceptors": list(choice.acceptors),
        "voters": sorted(past.quorums.of(choice.link).acceptors),
    }


def proposal_of(past: ClusterState, ballot: Ballot) -> Record:
    """Describe *ballot* at the moment of its first Accept: what its proposer knew, and chose."""
    said, meets, witness = choice_in_words(past, ballot), None, []
    lower = past.ballots.below(ballot.link, ballot.proposal_id)
    if below := next((other for other in lower if other.accepted), None):
        meets = {
            "proposal": below.proposal_id,
            "acceptors": sorted(below.accepted),
            "value": value(below.value),
            "chosen": past.is_chosen(ballot.link, below.proposal_id),
        }
        witness = sorted(ballot.promised.keys() & below.accepted.keys())
        said += f" {_meeting_in_words(ballot, meets, witness)}"
    return {
        "event": ballot.asked,
        "link": ballot.link,
        "proposal": ballot.proposal_id,
        "proposer": ballot.proposer,
        "value": value(ballot.value),
        "promised_by": sorted(ballot.promised),
        "reports": [
            {"server": uid, "accepted": report.accepted, "value": value(report.value)}
            for uid, report in sorted(ballot.promised.items())
            if report.accepted != NOTHING
        ],
        "choice": BREAKS if BROKEN in said else choice_of(past, ballot),
        "meets": meets,
        "witness": witness,
        "text": clipped(say_what_breaks(past.bug, "", said)[1], PARAGRAPH_LENGTH_MAX),
    }


def _meeting_in_words(ballot: Ballot, meets: Record, witness: list[str]) -> str:
    n, below = number(ballot.proposal_id), number(meets["proposal"])
    was = "a quorum, so it was chosen" if meets["chosen"] else "no quorum, so it was not chosen yet"
    said = f"{who_has(meets['acceptors'])} accepted {below} with {meets['value']}: {was}."
    if witness:
        verb = "is" if len(witness) == 1 else "are"
        return f"{said} {joined(witness)} {verb} in that group and also promised {n}."
    if meets["chosen"]:
        return f"{said} Nobody among them promised {n} first: the two quorums do not meet."
    return f"{said} The quorum of {n} includes none of them, and need not."
