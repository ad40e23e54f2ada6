"""
Requests to accept: whether the value is safe (I4), and the quorums meet (I6).

Paxos Made Simple, 2.2, P2c: some quorum has promised the number, and its highest acceptance below,
if there is any, is of the value that is asked for.
"""

from typing import TypeAlias

from composable_paxos import LOWEST, ProposalID
from multipaxos.instruments.invariants.names import QUORUMS_INTERSECT, VALUE_IS_SAFE
from multipaxos.instruments.invariants.quorums import QuorumsInUse, in_words
from multipaxos.instruments.invariants.records import Ballot, LinkRecord
from multipaxos.instruments.invariants.shown import shown, shown_apart
from multipaxos.instruments.invariants.violation import InvariantViolation, blame

Numbered: TypeAlias = tuple[ProposalID, Ballot]


def check_asked(
    quorums: QuorumsInUse, record: LinkRecord, link: int, proposal_id: ProposalID
) -> None:
    """Check the first request to accept under *proposal_id*, which is not number 1."""
    ballot = record.ballots[proposal_id]
    own = quorums.bits[proposal_id.uid]
    if record.promised.get(proposal_id.uid, LOWEST) >= proposal_id:
        ballot.promises |= own
    ballot.asked_with = ballot.promises
    if ballot.promises & ~own and not quorums.may_ask(proposal_id.uid, ballot.promises):
        _too_few(quorums, link, proposal_id, ballot)
    for lower, other in record.ballots.items():
        if lower < proposal_id and quorums.chosen[other.accepted_by]:
            check_meet(quorums, link, (proposal_id, ballot), (lower, other))
    check_safe(quorums, record, link, proposal_id)


def check_meet(quorums: QuorumsInUse, link: int, asking: Numbered, accepted: Numbered) -> None:
    """I6: the promise quorum of a proposal meets the acceptance quorum of a lower one."""
    (higher, asks), (lower, holds) = asking, accepted
    took_them = quorums.may_ask(higher.uid, asks.asked_with)
    if not took_them or asks.asked_with & holds.accepted_by:
        return
    asked, chosen = shown_apart(asks.value, holds.value)
    raise InvariantViolation(
        QUORUMS_INTERSECT,
        link,
        f"{higher} was promised by {quorums.shown(asks.asked_with)} and asks to accept {asked}; "
        f"{lower} was accepted by {in_words(holds.acceptors)} with {chosen}: both were taken for "
        "quorums, and no server is in both",
    )


def _too_few(quorums: QuorumsInUse, link: int, proposal_id: ProposalID, ballot: Ballot) -> None:
    deed = (
        f"asks to accept {shown(ballot.value)} under {proposal_id} with the promises of "
        f"{quorums.shown(ballot.promises)} only"
    )
    why = (
        f": that is not a quorum, and {quorums.others(ballot.promises)} may have chosen another "
        "value without any of them"
    )
    raise blame(QUORUMS_INTERSECT, link, proposal_id.uid, deed, why)


def check_safe(
    quorums: QuorumsInUse, record: LinkRecord, link: int, proposal_id: ProposalID
) -> None:
    """I4: the value of *proposal_id* is safe at that number, by all that is on *record*."""
    value = record.ballots[proposal_id].value
    able = record.unseen
    for uid, promised in record.promised.items():
        if promised >= proposal_id:
            able |= quorums.bits[uid]
    for quorum in quorums.quorums_within(proposal_id.uid, able):
        binding = _highest_below(record, proposal_id, quorum)
        if binding is None or quorum & record.unseen or binding[1].value == value:
            return
    _unsafe(quorums, record, link, proposal_id, able)


def _highest_below(record: LinkRecord, proposal_id: ProposalID, members: int) -> Numbered | None:
    """Return the highest that any of *members* accepted below *proposal_id*."""
    below = [
        (number, ballot)
        for number, ballot in record.ballots.items()
        if number < proposal_id and ballot.accepted_by & members
    ]
    return max(below, key=lambda one: one[0], default=None)


def _unsafe(
    quorums: QuorumsInUse, record: LinkRecord, link: int, proposal_id: ProposalID, able: int
) -> None:
    uid, value = proposal_id.uid, record.ballots[proposal_id].value
    binding = _highest_below(record, proposal_id, able)
    if binding is None or not quorums.may_ask(uid, able):
        deed = f"asks to accept {shown(value)} under {proposal_id}"
        why = (
            f", which only {quorums.shown(able)} promised: {quorums.others(able)} may accept "
            "something lower"
        )
        raise blame(VALUE_IS_SAFE, link, uid, deed, why)
    number, other = binding
    asked, accepted = shown_apart(value, other.value)
    deed = f"asks to accept {asked} under {proposal_id}"
    why = (
        f". {quorums.shown(able)} promised that, and the highest that they had accepted is "
        f"{accepted} under {number}, by {quorums.shown(other.accepted_by & able)}: only that is "
        "safe, for it may be chosen"
    )
    raise blame(VALUE_IS_SAFE, link, uid, deed, why)
