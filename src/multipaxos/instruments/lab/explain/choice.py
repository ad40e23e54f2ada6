"""
Explain a proposer's choice of value: rule P2c, applied to one round.

The quorum of any chosen lower number shares a server with the quorum that promised a higher one.
That server is the witness: it reports what it accepted.
"""

from typing import Any

from multipaxos.instruments.lab.explain.ballots import Ballot
from multipaxos.instruments.lab.explain.bug_rules import BROKEN
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.trace.words.values import acceptance, call, joined, name, number, value, who_has

FREE, BOUND, NUMBER_ONE, UNKNOWN = "free", "bound", "number one", "unknown"
REPORTS_MAX = 5
"""Maximum reports listed; the rest are only counted."""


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
