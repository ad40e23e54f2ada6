"""I3 and I5: a server's votes on a link respect its promises."""

from composable_paxos import LOWEST, PeerID, ProposalID
from multipaxos.instruments.invariants.names import ACCEPTED_WITHIN_PROMISE, PROMISE_KEPT
from multipaxos.instruments.invariants.shown import no_more_than, shown
from multipaxos.instruments.invariants.violation import blame


def check_kept(link: int, before: ProposalID, now: ProposalID, uid: PeerID) -> None:
    """I3: the promise on the disk of *uid* is *now* at least what it was *before*."""
    if now < before:
        has = "no promise" if now == LOWEST else f"only {now}"
        deed = f"had promised {before} and has {has} on its disk now"
        raise blame(PROMISE_KEPT, link, uid, deed)


def check_binding(
    link: int, promised: ProposalID, accepted_id: ProposalID, value: object, uid: PeerID
) -> None:
    """I3: *uid*, which had *promised*, accepts nothing lower."""
    if accepted_id < promised:
        deed = f"accepted {shown(value)} under {accepted_id}"
        why = f", though it had promised {promised}, and with that to accept nothing lower"
        raise blame(PROMISE_KEPT, link, uid, deed, why)


def check_within_promise(
    link: int, accepted_id: ProposalID, promised_id: ProposalID, uid: PeerID
) -> None:
    """I5: the accepted number on the disk of *uid* is at most the promised one."""
    if accepted_id > promised_id:
        deed = f"has accepted {accepted_id} and knows of {no_more_than(promised_id, 'promise')}"
        why = ": a proposal between the two could still be accepted"
        raise blame(ACCEPTED_WITHIN_PROMISE, link, uid, deed, why)
