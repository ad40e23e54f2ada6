"""
Checks the invariant that state is durable before a message reveals it.

A Prepare, a Promise and an Accepted reveal their sender's own vote, which must be on its disk. Any
other message reveals which links are decided; that must be on a quorum's disks, so the sender's
crash cannot undo it. An Accept reveals a proposal whose number must have been promised, except that
number 1, which is reserved for the master, needs no promise.
"""

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    PeerID,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.instruments.invariants.formatting import format_upper_bound
from multipaxos.instruments.invariants.names import SAVED_BEFORE_SENT
from multipaxos.instruments.invariants.violation import InvariantViolation, server_violation
from multipaxos.instruments.invariants.votes import VoteTracker
from multipaxos.speed.pipelining import AcceptedEarly


def check_saved_before_sent(
    envelope: Envelope, state: DurableState | None, votes: VoteTracker, uid: PeerID
) -> None:
    """Check that what *envelope* reveals of *uid* is in the *state* on its disk."""
    message = envelope.message
    link = envelope.instance
    reveals_vote = type(message) in (Accepted, Prepare, Promise) or (
        type(message) is Accept and message.proposal_id.number > MASTERS_NUMBER
    )
    if type(message) is AcceptedEarly:
        # An early vote is for a pipelined link; the tag identifies the proposed value.
        if (uid, message.tag) not in votes.link_record(message.link).early_votes:
            raise _violation(uid, envelope, f"its disk has no such vote on link {message.link}")
    elif type(message) is Accepted and votes.link_record(link).early_votes:
        # An early vote is on the disk before its server gets to the link.
        reveals_vote = not _was_accepted(link, message, votes, uid)
    if state is None or state.instance < link:
        if link > 0 and (reveals_vote or not _is_decided(link - 1, votes)):
            disk_position = "nothing" if state is None else f"link {state.instance} in progress"
            raise _violation(uid, envelope, f"it has {disk_position} on its disk")
        return
    if reveals_vote and state.instance == link:
        check_vote_saved(envelope, state.acceptor, uid)
    if type(message) is Accepted and not _was_accepted(link, message, votes, uid):
        raise _unsaved_acceptance_violation(envelope, state.acceptor, uid)


def check_vote_saved(envelope: Envelope, saved: AcceptorState, uid: PeerID) -> None:
    """Check that *uid* has *saved* the vote that *envelope* reveals."""
    message = envelope.message
    if type(message) is Accepted:
        if saved.accepted_id < message.proposal_id:
            raise _unsaved_acceptance_violation(envelope, saved, uid)
    elif (
        isinstance(message, (Promise, Prepare, Accept)) and saved.promised_id < message.proposal_id
    ):
        highest_saved = format_upper_bound(saved.promised_id, "promise")
        raise _violation(uid, envelope, f"its disk knows of {highest_saved}")


def check_acceptance_kept(link: int, before: ProposalID, now: ProposalID, uid: PeerID) -> None:
    """Check that *uid*, which announced the acceptance *before*, still has an acceptance *now*."""
    if now == LOWEST < before:  # LOWEST means that nothing is accepted.
        action = f"had accepted {before} and announced it"
        why = ", but has forgotten it"
        raise server_violation(SAVED_BEFORE_SENT, link, uid, action, why)


def _is_decided(link: int, votes: VoteTracker) -> bool:
    return link in votes.chosen or votes.may_be_chosen_unobserved(link)


def _was_accepted(link: int, message: Accepted, votes: VoteTracker, uid: PeerID) -> bool:
    ballot = votes.link_record(link).ballots.get(message.proposal_id)
    return ballot is not None and bool(ballot.accepted_by & votes.quorums.bits[uid])


def _unsaved_acceptance_violation(
    envelope: Envelope, saved: AcceptorState, uid: PeerID
) -> InvariantViolation:
    highest_saved = format_upper_bound(saved.accepted_id, "acceptance")
    return _violation(uid, envelope, f"its disk knows of {highest_saved}")


def _violation(uid: PeerID, envelope: Envelope, on_disk: str) -> InvariantViolation:
    message = envelope.message
    name = type(message).__name__
    number = getattr(message, "proposal_id", None)
    message_text = name if number is None else f"{name} {number}"
    action = f"sends {message_text} to {envelope.receiver} before it saved that"
    why = f": {on_disk}. After a crash it would not know what it said"
    return server_violation(SAVED_BEFORE_SENT, envelope.instance, uid, action, why)
