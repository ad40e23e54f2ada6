"""
Explain a proposer's choice of value for the web UI: rule P2c of Paxos Made Simple, in one round.

If a lower proposal was chosen, its quorum shares a server with the quorum that promised the higher
proposal. That server reports the value, and the proposer is bound to adopt it.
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
    join_names_with_has_or_have,
)

FREE_CHOICE = "free"
BOUND_CHOICE = "bound"
PHASE_1_SKIPPED = "number one"  # Proposal number 1 is reserved for the master.
UNKNOWN_CHOICE = "unknown"
REPORTS_MAX = 5
"""The most reports (earlier acceptances, sent in promises) to list; the rest are only counted."""


def classify_choice(cluster: ClusterState, ballot: Ballot) -> str:
    """Return what the proposer of *ballot* may propose, given the promises it received."""
    if ballot.has_master_number and cluster.reserves_master_number:
        return PHASE_1_SKIPPED
    quorums = cluster.quorums.for_link(ballot.link)
    if not cluster.has_complete_trace and not quorums.have_promised(ballot.promises):
        return UNKNOWN_CHOICE
    return FREE_CHOICE if ballot.highest_report is None else BOUND_CHOICE


def explain_choice(cluster: ClusterState, ballot: Ballot) -> str:
    """Return a paragraph on how the proposer of *ballot* picked its value."""
    explainers = {
        FREE_CHOICE: _explain_free_choice,
        BOUND_CHOICE: _explain_bound_choice,
        PHASE_1_SKIPPED: _explain_skipped_phase_1,
        UNKNOWN_CHOICE: _explain_unknown_choice,
    }
    explain = explainers[classify_choice(cluster, ballot)]
    return explain(cluster, ballot)


def _explain_skipped_phase_1(cluster: ClusterState, ballot: Ballot) -> str:
    proposer = format_name(ballot.proposer)
    proposal = format_proposal(ballot.proposal_id)
    master = cluster.master_in(ballot.link)
    if cluster.has_complete_trace and master != ballot.proposer:
        if master is None:
            master_clause = "name no master"
        else:
            master_clause = f"name {format_name(master)} as master"
        return (
            f"{proposer} uses {proposal} in link {ballot.link} and asks for "
            f"{describe_value(ballot.value)} without a promise, though the earlier links "
            f"{master_clause}. {RULE_BROKEN_MARKER}"
        )
    return (
        f"{proposer} is the master named by the earlier links, so it alone owns {proposal}, and "
        f"nothing can have been accepted below it in link {ballot.link}. Promises could report "
        f"nothing: {proposer} skips phase 1 and asks for {describe_value(ballot.value)} at once, "
        "in one round trip."
    )


def _explain_free_choice(cluster: ClusterState, ballot: Ballot) -> str:
    proposer = format_name(ballot.proposer)
    proposal = format_proposal(ballot.proposal_id)
    request_clause = f"asks for {describe_value(ballot.value)}"
    if not cluster.quorums.for_link(ballot.link).have_promised(ballot.promises):
        return (
            f"{_describe_promises(cluster, ballot)} {proposer} does not know what the others have "
            f"accepted, and {request_clause}."
        )
    if cluster.has_complete_trace:
        for lower_ballot in cluster.ballots.below(ballot.link, ballot.proposal_id):
            if silent_acceptors := lower_ballot.accepted_by.keys() & ballot.promises.keys():
                return (
                    f"{_describe_promises(cluster, ballot)} None of them reports an acceptance, so "
                    f"{proposer} believes it is free, and {request_clause}. In fact "
                    f"{join_names_with_has_or_have(silent_acceptors)} accepted "
                    f"{describe_acceptance(lower_ballot.proposal_id, lower_ballot.value)}."
                )
    return (
        f"{_describe_promises(cluster, ballot)} None of them has accepted anything, so nothing "
        f"below {proposal} is chosen for link {ballot.link}, nor ever can be: every quorum "
        f"includes one of them, and that one now refuses anything lower. {proposer} is free to "
        f"choose, and {request_clause}."
    )


def _explain_bound_choice(cluster: ClusterState, ballot: Ballot) -> str:
    assert ballot.highest_report is not None
    proposer = format_name(ballot.proposer)
    _, highest = ballot.highest_report
    adopted_value = describe_value(highest.value)
    paragraph = f"{_describe_promises(cluster, ballot)} {_describe_reports(ballot)} "
    if len(ballot.reports) > 1:
        paragraph += (
            f"The highest of these, {format_proposal(highest.accepted)}, binds {proposer}: "
        )
    else:
        paragraph += f"That binds {proposer}: "
    paragraph += f"{adopted_value} may be chosen already"
    chosen_values = [choice.value for choice in cluster.choices_by_link.get(ballot.link, ())]
    other_values = [value for value in chosen_values if value != highest.value]
    if other_values and cluster.bug is not None:
        paragraph += f". But with the bug, {describe_value(other_values[0])} is chosen. "
    else:
        paragraph += ", and no other value can be. "
    if highest.value not in (None, ballot.value):
        proposed_value = describe_value(ballot.value)
        return f"{paragraph}Yet {proposer} asks for {proposed_value}. {RULE_BROKEN_MARKER}"
    displaced_clause = _describe_displaced_request(cluster, ballot)
    return f"{paragraph}So {proposer} asks for {adopted_value}{displaced_clause}."


def _explain_unknown_choice(cluster: ClusterState, ballot: Ballot) -> str:
    proposer = format_name(ballot.proposer)
    proposal = format_proposal(ballot.proposal_id)
    if ballot.promises:
        seen_promises = f"only those of {join_names(ballot.promises)}"
    else:
        seen_promises = "none of them"
    return (
        f"{proposer} asks for {describe_value(ballot.value)} under {proposal} in link "
        f"{ballot.link}. It needs the promises of "
        f"{cluster.quorums.for_link(ballot.link).promise_size} servers for that, and this trace "
        f"shows {seen_promises}: what bound it is unknown."
    )


def _describe_promises(cluster: ClusterState, ballot: Ballot) -> str:
    proposer = format_name(ballot.proposer)
    proposal = format_proposal(ballot.proposal_id)
    count = len(ballot.promises)
    voter_count = len(cluster.quorums.for_link(ballot.link).acceptors)
    if not count:
        return f"{proposer} has received no promise of {proposal}. {RULE_BROKEN_MARKER}"
    subject = join_names_with_has_or_have(ballot.promises)
    self_clause = ""
    if ballot.proposer in ballot.promises:
        self_clause = f" ({proposer} itself is one of them)"
    paragraph = f"{subject} promised {proposal}{self_clause}"
    if not cluster.quorums.for_link(ballot.link).have_promised(ballot.promises):
        return f"{paragraph}: that is not a quorum of {voter_count}. {RULE_BROKEN_MARKER}"
    return f"{paragraph}: a quorum, {count} of {voter_count}."


def _describe_reports(ballot: Ballot) -> str:
    reports = [
        f"{format_name(uid)} reports {describe_acceptance(report.accepted, report.value)}"
        for uid, report in sorted(ballot.reports)
    ]
    clauses = reports[:REPORTS_MAX]
    if len(reports) > REPORTS_MAX:
        clauses.append(f"{len(reports) - REPORTS_MAX} more report others")
    return "; ".join(clauses) + "."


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
