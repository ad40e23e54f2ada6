"""Checks that a server's votes on a link respect its Paxos promises."""

from composable_paxos import LOWEST, PeerID, ProposalID
from multipaxos.instruments.invariants.formatting import format_link, format_upper_bound
from multipaxos.instruments.invariants.names import ACCEPTED_WITHIN_PROMISE, PROMISE_KEPT
from multipaxos.instruments.invariants.violation import server_violation


def check_promise_not_lowered(link: int, before: ProposalID, now: ProposalID, uid: PeerID) -> None:
    """Check that the promise on the disk of server *uid* is *now* at least what it was *before*."""
    if now < before:
        on_disk = "no promise" if now == LOWEST else f"only {now}"
        action = f"had promised {before} and has {on_disk} on its disk now"
        raise server_violation(PROMISE_KEPT, link, uid, action)


def check_accept_respects_promise(
    link: int, promised: ProposalID, accepted_id: ProposalID, value: object, uid: PeerID
) -> None:
    """Check that server *uid*, which had *promised*, accepts nothing lower."""
    if accepted_id < promised:
        action = f"accepted {format_link(value)} under {accepted_id}"
        why = f", though it had promised {promised}, and with that to accept nothing lower"
        raise server_violation(PROMISE_KEPT, link, uid, action, why)


def check_accepted_within_promise(
    link: int, accepted_id: ProposalID, promised_id: ProposalID, uid: PeerID
) -> None:
    """Check that the accepted number on the disk of server *uid* is at most the promised one."""
    if accepted_id > promised_id:
        highest_promise = format_upper_bound(promised_id, "promise")
        action = f"has accepted {accepted_id} and knows of {highest_promise}"
        why = ": a proposal between the two could still be accepted"
        raise server_violation(ACCEPTED_WITHIN_PROMISE, link, uid, action, why)
