"""
Checks one step of a server against I1 to I9.

The checkers are the simulator's, which normally watch a run event by event. Here there is only a
state, so they are fed the votes that it shows: on the disks, and in the messages that can still be
delivered. Links that all servers have closed come from the past's list of chosen links.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from operator import itemgetter
from typing import TypeVar

from composable_paxos import LOWEST, Accept, Accepted, PeerID, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox
from multipaxos.chain.links import DurableState, EarlyVote, tag_of
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.events import parts_of
from multipaxos.instruments.exploration.chain.history import History
from multipaxos.instruments.exploration.chain.states import Transition
from multipaxos.instruments.invariants.cluster import VOTES, Invariants, ServerCheck
from multipaxos.instruments.invariants.votes import Votes
from multipaxos.speed.pipelining import AcceptedEarly

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Fact:
    """
    What the server *uid* has *said* on *link*, in that *life* of its disk.

    A bare number is a promise. An Accepted may lack its value, and an AcceptedEarly has only its
    tag.
    """

    link: int
    uid: PeerID
    life: int
    said: ProposalID | Accept | Accepted | EarlyVote | AcceptedEarly


def facts_on(disk: DurableState, uid: PeerID, life: int) -> Iterator[Fact]:
    """Yield the votes on the *disk* of *uid*, which is in the given *life*."""
    saved = disk.acceptor
    yield Fact(disk.instance, uid, life, saved.promised_id)
    if saved.accepted_id > LOWEST:
        accepted = Accepted(acceptor=uid, proposal_id=saved.accepted_id, value=saved.accepted_value)
        yield Fact(disk.instance, uid, life, accepted)
    for vote in disk.early_votes:
        yield Fact(vote.link, uid, life, vote)


def facts_in(envelope: Envelope, life: int) -> Iterator[Fact]:
    """Yield the votes that *envelope* shows. *life* is that of its sender's disk."""
    link, message = envelope.instance, envelope.message
    uid = message.acceptor if isinstance(message, Promise | Accepted) else envelope.sender
    if isinstance(message, Prepare | Promise | Accepted):
        yield Fact(link, uid, life, message.proposal_id)
    if isinstance(message, Accept | Accepted):
        yield Fact(link, uid, life, message)
    if isinstance(message, AcceptedEarly):
        yield Fact(message.link, uid, life, message)


def told_by(outbox: Outbox, disk: DurableState) -> tuple[object, ...]:
    """Return all that the checkers see of *outbox* and of the *disk* before it."""
    votes = tuple(event for event in outbox.events if event.kind in VOTES)
    left = tuple((part.send, part.answers) for part in parts_of(outbox))
    return disk, outbox.save, votes, left


def tell(votes: Votes, link: int, facts: Collection[Fact]) -> None:
    """Feed *votes* all *facts* about *link* from before a step."""

    def all_of(kind: type[T]) -> list[tuple[T, PeerID, int]]:
        return [(f.said, f.uid, f.life) for f in facts if isinstance(f.said, kind)]

    accepted = all_of(Accepted)
    asked = [(accept.proposal_id, accept.value) for accept, _, _ in all_of(Accept)]
    # If an acceptance carries no value, an Accept or another acceptor's disk supplies it. If
    # neither does, all receivers have closed the link, and the past holds its chosen value.
    known = dict(asked) | {v.proposal_id: v.value for v, _, _ in accepted if v.value is not None}
    for proposal_id, value in sorted((*asked, *known.items()), key=itemgetter(0)):
        votes.travelled(link, proposal_id, value)
    by_tag = {tag_of(vote.value): vote for vote, _, _ in all_of(EarlyVote)}
    early = [(tag_of(vote.value), uid, life) for vote, uid, life in all_of(EarlyVote)]
    early += [(message.tag, uid, life) for message, uid, life in all_of(AcceptedEarly)]
    for tag, uid, life in sorted(early, key=itemgetter(0, 1)):
        if tag in by_tag:
            votes.accepted_early(by_tag[tag], uid, life=life)
    for vote, uid, life in sorted(accepted, key=lambda each: (each[0].proposal_id, each[1])):
        if vote.proposal_id in known:
            votes.accepted(link, vote.proposal_id, vote.value, uid, life=life)
    for proposal_id, uid, life in sorted(all_of(ProposalID), key=itemgetter(1, 0)):
        if proposal_id > LOWEST:
            votes.voted(link, proposal_id, uid, life=life)
            votes.promised(link, proposal_id, uid, life=life)
            votes.promise_reached(link, proposal_id, uid)


def check_step(
    checkers: Invariants, uid: PeerID, step: Transition, past: History, bounds: ChainBounds
) -> None:
    """Check *step* of server *uid*, which follows *past*. Raises InvariantViolation."""
    disk = checkers.disks[uid]
    disk.state, disk.life = step.outboxes[0][0], step.losses
    check = ServerCheck(checkers, uid, disk)
    for _, outbox in step.outboxes:
        for envelope in () if outbox.early is None else outbox.early.send:
            check.sent(envelope)
        if outbox.save is not None:
            disk.state = outbox.save.state
            check.saved(outbox)
        for envelope in outbox.send:
            check.sent(envelope)
        for answer in (answer for part in parts_of(outbox) for answer in part.answers):
            call, command = bounds.request(answer.request_id)
            checkers.check_return(uid, command, answer, earlier=past.calls[call].outcome)
