"""
Checks two invariants of Accept requests: the value is safe, and the quorums intersect.

Paxos Made Simple, 2.2, P2c: some quorum has promised the proposal number, and that quorum's highest
acceptance below the number, if there is any, has the proposed value.
"""

from typing import TypeAlias

from composable_paxos import LOWEST, ProposalID
from multipaxos.instruments.invariants.formatting import format_differing_links, format_link
from multipaxos.instruments.invariants.names import QUORUMS_INTERSECT, VALUE_IS_SAFE
from multipaxos.instruments.invariants.quorums import QuorumTables, format_names
from multipaxos.instruments.invariants.violation import InvariantViolation, server_violation
from multipaxos.instruments.invariants.vote_records import Ballot, LinkRecord

NumberedBallot: TypeAlias = tuple[ProposalID, Ballot]


def check_accept_request(
    quorums: QuorumTables, record: LinkRecord, link: int, proposal_id: ProposalID
) -> None:
    """Check the first Accept of *proposal_id*. Not for the master's ballot, without phase 1."""
    ballot = record.ballots[proposal_id]
    proposer_bit = quorums.bits[proposal_id.uid]  # Sets of servers are bit sets.
    if record.promised.get(proposal_id.uid, LOWEST) >= proposal_id:
        ballot.promises |= proposer_bit
    ballot.promises_at_accept = ballot.promises
    peer_promises = ballot.promises & ~proposer_bit
    if peer_promises and not quorums.is_promise_quorum(proposal_id.uid, ballot.promises):
        _raise_too_few_promises(quorums, link, proposal_id, ballot)
    for lower, other in record.ballots.items():
        if lower < proposal_id and quorums.is_accept_quorum[other.accepted_by]:
            check_quorums_intersect(quorums, link, (proposal_id, ballot), (lower, other))
    check_value_is_safe(quorums, record, link, proposal_id)


def check_quorums_intersect(
    quorums: QuorumTables, link: int, proposal: NumberedBallot, accepted: NumberedBallot
) -> None:
    """Check that the promise quorum of *proposal* intersects a lower ballot's accept quorum."""
    higher, higher_ballot = proposal
    lower, lower_ballot = accepted
    promised_by = higher_ballot.promises_at_accept
    had_promise_quorum = quorums.is_promise_quorum(higher.uid, promised_by)
    if not had_promise_quorum or promised_by & lower_ballot.accepted_by:
        return
    proposed, chosen = format_differing_links(higher_ballot.value, lower_ballot.value)
    raise InvariantViolation(
        QUORUMS_INTERSECT,
        link,
        f"{higher} was promised by {quorums.format_set(promised_by)} and asks to accept "
        f"{proposed}; {lower} was accepted by {format_names(lower_ballot.acceptors)} with "
        f"{chosen}: both were taken for quorums, and no server is in both",
    )


def _raise_too_few_promises(
    quorums: QuorumTables, link: int, proposal_id: ProposalID, ballot: Ballot
) -> None:
    action = (
        f"asks to accept {format_link(ballot.value)} under {proposal_id} with the promises of "
        f"{quorums.format_set(ballot.promises)} only"
    )
    why = (
        f": that is not a quorum, and {quorums.format_complement(ballot.promises)} may have "
        "chosen another value without any of them"
    )
    raise server_violation(QUORUMS_INTERSECT, link, proposal_id.uid, action, why)


def check_value_is_safe(
    quorums: QuorumTables, record: LinkRecord, link: int, proposal_id: ProposalID
) -> None:
    """Check that the value of *proposal_id* is safe at that number, given the votes in *record*."""
    value = record.ballots[proposal_id].value
    # A server with a gap in its event trace may have cast any vote, so assume that it promised.
    promised_by = record.unobserved_voters
    for uid, promised in record.promised.items():
        if promised >= proposal_id:
            promised_by |= quorums.bits[uid]
    for quorum in quorums.minimal_promise_quorums(proposal_id.uid, promised_by):
        highest_accepted = _highest_accepted_below(record, proposal_id, quorum)
        if highest_accepted is None or quorum & record.unobserved_voters:
            return
        _, highest_ballot = highest_accepted
        if highest_ballot.value == value:
            return
    _raise_unsafe_value(quorums, record, link, proposal_id, promised_by)


def _highest_accepted_below(
    record: LinkRecord, proposal_id: ProposalID, members: int
) -> NumberedBallot | None:
    """Return the highest ballot below *proposal_id* that any of *members* (a bit set) accepted."""
    below = [
        (number, ballot)
        for number, ballot in record.ballots.items()
        if number < proposal_id and ballot.accepted_by & members
    ]
    return max(below, key=lambda item: item[0], default=None)


def _raise_unsafe_value(
    quorums: QuorumTables, record: LinkRecord, link: int, proposal_id: ProposalID, promised_by: int
) -> None:
    uid = proposal_id.uid
    value = record.ballots[proposal_id].value
    highest_accepted = _highest_accepted_below(record, proposal_id, promised_by)
    if highest_accepted is None or not quorums.is_promise_quorum(uid, promised_by):
        action = f"asks to accept {format_link(value)} under {proposal_id}"
        promisers = f"only {quorums.format_set(promised_by)}" if promised_by else "nobody"
        why = (
            f", which {promisers} promised: "
            f"{quorums.format_complement(promised_by)} may accept something lower"
        )
        raise server_violation(VALUE_IS_SAFE, link, uid, action, why)
    number, other = highest_accepted
    proposed, accepted = format_differing_links(value, other.value)
    action = f"asks to accept {proposed} under {proposal_id}"
    acceptors = quorums.format_set(other.accepted_by & promised_by)
    why = (
        f". {quorums.format_set(promised_by)} promised that, and the highest that they had "
        f"accepted is {accepted} under {number}, by {acceptors}: only that is "
        "safe, for it may be chosen"
    )
    raise server_violation(VALUE_IS_SAFE, link, uid, action, why)
