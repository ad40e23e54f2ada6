"""
Explain a proposer's choice of value: rule P2c, applied to one round.

The quorum of any chosen lower number shares a server with the quorum that promised a higher one.
That server is the witness: it reports what it accepted.
"""

from typing import Any

from multipaxos.instruments.lab.explain.ballots import Ballot
from multipaxos.instruments.lab.explain.bug_rules import RULE_BROKEN_MARKER
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.trace.descriptions.values import (
    describe_acceptance,
    describe_call,
    describe_value,
    format_name,
    format_proposal,
    join_names,
    names_with_have,
)

FREE_CHOICE, BOUND_CHOICE, PHASE_1_SKIPPED, UNKNOWN_CHOICE = (
    "free",
    "bound",
    "number one",
    "unknown",
)
REPORTS_MAX = 5
"""Maximum reports listed; the rest are only counted."""


def classify_choice(cluster: ClusterState, ballot: Ballot) -> str:
    """Return what the proposer of *ballot* may propose, given the promises it received."""
    if ballot.has_master_number and cluster.reserves_master_number:
        return PHASE_1_SKIPPED
    if not (
        cluster.has_complete_trace
        or cluster.quorums.for_link(ballot.link).have_promised(ballot.promises)
    ):
        return UNKNOWN_CHOICE
    return FREE_CHOICE if ballot.highest_report is None else BOUND_CHOICE


def explain_choice(cluster: ClusterState, ballot: Ballot) -> str:
    """Return a paragraph on how the proposer of *ballot* picked its value."""
    return {
        FREE_CHOICE: _explain_free_choice,
        BOUND_CHOICE: _explain_bound_choice,
        PHASE_1_SKIPPED: _explain_skipped_phase_1,
        UNKNOWN_CHOICE: _explain_unknown_choice,
    }[classify_choice(cluster, ballot)](cluster, ballot)


def _explain_skipped_phase_1(cluster: ClusterState, ballot: Ballot) -> str:
    proposer, proposal = format_name(ballot.proposer), format_proposal(ballot.proposal_id)
    master = cluster.master_in(ballot.link)
    if cluster.has_complete_trace and master != ballot.proposer:
        master_clause = (
            "name no master" if master is None else f"name {format_name(master)} as master"
        )
        return (
            f"{proposer} uses {proposal} in link {ballot.link} and asks for {describe_value(ballot.value)} without "
            f"a promise, though the earlier links {master_clause}. {RULE_BROKEN_MARKER}"
        )
    return (
        f"{proposer} is the master named by the earlier links, so it alone owns {proposal}, and nothing "
        f"can have been accepted below it in link {ballot.link}. Promises could report nothing: "
        f"{proposer} skips phase 1 and asks for {describe_value(ballot.value)} at once, in one round "
        "trip."
    )


def _explain_free_choice(cluster: ClusterState, ballot: Ballot) -> str:
    proposer, proposal = format_name(ballot.proposer), format_proposal(ballot.proposal_id)
    request_clause = f"asks for {describe_value(ballot.value)}"
    if not cluster.quorums.for_link(ballot.link).have_promised(ballot.promises):
        return (
            f"{_describe_promises(cluster, ballot)} {proposer} does not know what the others have accepted, "
            f"and {request_clause}."
        )
    for lower_ballot in (
        cluster.ballots.below(ballot.link, ballot.proposal_id) if cluster.has_complete_trace else ()
    ):
        if silent_acceptors := lower_ballot.accepted_by.keys() & ballot.promises.keys():
            return (
                f"{_describe_promises(cluster, ballot)} None of them reports an acceptance, so {proposer} "
                f"believes it is free, and {request_clause}. In fact {names_with_have(silent_acceptors)} accepted "
                f"{describe_acceptance(lower_ballot.proposal_id, lower_ballot.value)}."
            )
    return (
        f"{_describe_promises(cluster, ballot)} None of them has accepted anything, so nothing below {proposal} is "
        f"chosen for link {ballot.link}, nor ever can be: every quorum includes one of them, and "
        f"that one now refuses anything lower. {proposer} is free to choose, and {request_clause}."
    )


def _explain_bound_choice(cluster: ClusterState, ballot: Ballot) -> str:
    assert ballot.highest_report is not None
    proposer = format_name(ballot.proposer)
    highest = ballot.highest_report[1]
    adopted_value = describe_value(highest.value)
    paragraph = f"{_describe_promises(cluster, ballot)} {_describe_reports(ballot)} "
    if len(ballot.reports) > 1:
        paragraph += (
            f"The highest of these, {format_proposal(highest.accepted)}, binds {proposer}: "
        )
    else:
        paragraph += f"That binds {proposer}: "
    paragraph += f"{adopted_value} may be chosen already, and no other value can be. "
    if highest.value not in (None, ballot.value):
        return (
            paragraph
            + f"Yet {proposer} asks for {describe_value(ballot.value)}. {RULE_BROKEN_MARKER}"
        )
    return (
        paragraph
        + f"So {proposer} asks for {adopted_value}{_describe_displaced_request(cluster, ballot)}."
    )


def _explain_unknown_choice(cluster: ClusterState, ballot: Ballot) -> str:
    proposer, proposal = format_name(ballot.proposer), format_proposal(ballot.proposal_id)
    seen_promises = (
        f"only those of {join_names(ballot.promises)}" if ballot.promises else "none of them"
    )
    return (
        f"{proposer} asks for {describe_value(ballot.value)} under {proposal} in link {ballot.link}. It needs the "
        f"promises of {cluster.quorums.for_link(ballot.link).promise_size} servers for that, and this trace "
        f"shows {seen_promises}: what bound it is unknown."
    )


def _describe_promises(cluster: ClusterState, ballot: Ballot) -> str:
    proposer, proposal = format_name(ballot.proposer), format_proposal(ballot.proposal_id)
    count, voter_count = len(ballot.promises), len(cluster.quorums.for_link(ballot.link).acceptors)
    subject = names_with_have(ballot.promises) if count else "Nobody has"
    self_clause = (
        f" ({proposer} itself is one of them)" if ballot.proposer in ballot.promises else ""
    )
    paragraph = f"{subject} promised {proposal}{self_clause}"
    if not cluster.quorums.for_link(ballot.link).have_promised(ballot.promises):
        return f"{paragraph}: that is not a quorum of {voter_count}. {RULE_BROKEN_MARKER}"
    return f"{paragraph}: a quorum, {count} of {voter_count}."


def _describe_reports(ballot: Ballot) -> str:
    reports = [
        f"{format_name(uid)} reports {describe_acceptance(report.accepted, report.value)}"
        for uid, report in sorted(ballot.reports)
    ]
    shown = reports[:REPORTS_MAX]
    omitted_note = [f"{len(reports) - len(shown)} more report others"] * (len(reports) > len(shown))
    return "; ".join([*shown, *omitted_note]) + "."


def _describe_displaced_request(cluster: ClusterState, ballot: Ballot) -> str:
    """Return what the proposer's own clients wanted instead, as far as the trace shows it."""
    proposed_requests = request_ids_in(ballot.value)
    for request, fields in cluster.server(ballot.proposer).pending_requests.items():
        if request not in proposed_requests:
            return (
                f", not for its own request, {describe_call(fields)}, which goes into a later link"
            )
    return ""


def request_ids_in(link: Any) -> set[str]:
    """Return the ids of the clients' requests that *link* holds."""
    match link:
        case {"type": "Updates", "updates": [*updates]}:
            return {str(update["request_id"]) for update in updates}
        case _:
            return set()
