"""
Explain a proposer's choice of value: rule P2c, applied to one round.

The quorum of any chosen lower number shares a server with the quorum that promised a higher one.
That server is the witness: it reports what it accepted.
"""

from dataclasses import asdict, dataclass
from typing import Any

from multipaxos.instruments.lab.explain.ballots import Ballot, Report
from multipaxos.instruments.lab.explain.bug_rules import BROKEN, say_what_breaks
from multipaxos.instruments.lab.explain.state import Choice, ClusterState
from multipaxos.trace import plain
from multipaxos.trace.words.values import (
    PARAGRAPH_LENGTH_MAX,
    acceptance,
    call,
    clipped,
    joined,
    name,
    number,
    value,
    who_has,
)

FREE, BOUND, NUMBER_ONE, UNKNOWN = "free", "bound", "number one", "unknown"
BREAKS = "broken"
"""The proposer has asked for what the rules forbid."""


def choice_of(past: ClusterState, ballot: Ballot) -> str:
    """Return what the proposer of *ballot* may propose, given the promises it received."""
    if ballot.is_number_one and past.has_masters:
        return NUMBER_ONE
    if not (past.sees_all or past.quorums.of(ballot.link).have_promised(ballot.promised)):
        return UNKNOWN
    return FREE if ballot.binding is None else BOUND


def choice_in_words(past: ClusterState, ballot: Ballot) -> str:
    """Return a paragraph on how the proposer of *ballot* picked its value."""
    return {FREE: _free, BOUND: _bound, NUMBER_ONE: _number_one, UNKNOWN: _unknown}[
        choice_of(past, ballot)
    ](past, ballot)


def _number_one(past: ClusterState, ballot: Ballot) -> str:
    proposer, n = name(ballot.proposer), number(ballot.proposal_id)
    master = past.master_in(ballot.link)
    if past.sees_all and master != ballot.proposer:
        names = "name no master" if master is None else f"name {name(master)} as master"
        return (
            f"{proposer} uses {n} in link {ballot.link} and asks for {value(ballot.value)} without "
            f"a promise, though the earlier links {names}. {BROKEN}"
        )
    return (
        f"{proposer} is the master named by the earlier links, so it alone owns {n}, and nothing "
        f"can have been accepted below it in link {ballot.link}. Promises could report nothing: "
        f"{proposer} skips phase 1 and asks for {value(ballot.value)} at once, in one round "
        "trip."
    )


def _free(past: ClusterState, ballot: Ballot) -> str:
    proposer, n = name(ballot.proposer), number(ballot.proposal_id)
    asks = f"asks for {value(ballot.value)}"
    if not past.quorums.of(ballot.link).have_promised(ballot.promised):
        return (
            f"{_promised(past, ballot)} {proposer} does not know what the others have accepted, "
            f"and {asks}."
        )
    for hidden in past.ballots.below(ballot.link, ballot.proposal_id) if past.sees_all else ():
        if who := hidden.accepted.keys() & ballot.promised.keys():
            return (
                f"{_promised(past, ballot)} None of them reports an acceptance, so {proposer} "
                f"believes it is free, and {asks}. In fact {who_has(who)} accepted "
                f"{acceptance(hidden.proposal_id, hidden.value)}."
            )
    return (
        f"{_promised(past, ballot)} None of them has accepted anything, so nothing below {n} is "
        f"chosen for link {ballot.link}, nor ever can be: every quorum includes one of them, and "
        f"that one now refuses anything lower. {proposer} is free to choose, and {asks}."
    )


def _bound(past: ClusterState, ballot: Ballot) -> str:
    assert ballot.binding is not None
    proposer = name(ballot.proposer)
    highest = ballot.binding[1]
    bound = value(highest.value)
    said = f"{_promised(past, ballot)} {_reports(ballot)} "
    if len(ballot.reports) > 1:
        said += f"The highest of these, {number(highest.accepted)}, binds {proposer}: "
    else:
        said += f"That binds {proposer}: "
    said += f"{bound} may be chosen already, and no other value can be. "
    if highest.value not in (None, ballot.value):
        return said + f"Yet {proposer} asks for {value(ballot.value)}. {BROKEN}"
    return said + f"So {proposer} asks for {bound}{_own_value(past, ballot)}."


def _unknown(past: ClusterState, ballot: Ballot) -> str:
    proposer, n = name(ballot.proposer), number(ballot.proposal_id)
    seen = f"only those of {joined(ballot.promised)}" if ballot.promised else "none of them"
    return (
        f"{proposer} asks for {value(ballot.value)} under {n} in link {ballot.link}. It needs the "
        f"promises of {past.quorums.of(ballot.link).promise_size} servers for that, and this trace "
        f"shows {seen}: what bound it is unknown."
    )


def _promised(past: ClusterState, ballot: Ballot) -> str:
    proposer, n = name(ballot.proposer), number(ballot.proposal_id)
    count, size = len(ballot.promised), len(past.quorums.of(ballot.link).acceptors)
    who = who_has(ballot.promised) if count else "Nobody has"
    itself = f" ({proposer} itself is one of them)" if ballot.proposer in ballot.promised else ""
    said = f"{who} promised {n}{itself}"
    if not past.quorums.of(ballot.link).have_promised(ballot.promised):
        return f"{said}: that is not a quorum of {size}. {BROKEN}"
    return f"{said}: a quorum, {count} of {size}."


def _reports(ballot: Ballot) -> str:
    reports = [
        f"{name(uid)} reports {acceptance(report.accepted, report.value)}"
        for uid, report in sorted(ballot.reports)
    ]
    shown = reports[:REPORTS_MAX]
    more = [f"{len(reports) - len(shown)} more report others"] * (len(reports) > len(shown))
    return "; ".join([*shown, *more]) + "."


def _own_value(past: ClusterState, ballot: Ballot) -> str:
    """Return what the proposer's own clients wanted instead, as far as the trace shows it."""
    held = requests_in(ballot.value)
    for request, fields in past.server(ballot.proposer).requests.items():
        if request not in held:
            return f", not for its own request, {call(fields)}, which goes into a later link"
    return ""


def requests_in(link: Any) -> set[str]:
    """Return the ids of the clients' requests that *link* holds."""
    match link:
        case {"type": "Updates", "updates": [*updates]}:
            return {str(update["request_id"]) for update in updates}
        case _:
            return set()


REPORTS_MAX = 5
"""Maximum reports listed; the rest are only counted."""


# -- as the page's quorum lens shows it ------------------------------------------------------------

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
