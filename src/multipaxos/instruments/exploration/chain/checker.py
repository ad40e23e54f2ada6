"""
Checks one step of a server against I1 to I9.

The checkers are the simulator's, which normally watch a run event by event. Here there is only a
state, so they are fed the votes that it shows: on the disks, and in the messages that can still be
delivered. Links that all servers have closed come from the past's list of chosen links.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from operator import attrgetter, itemgetter
from typing import TypeAlias

from composable_paxos import LOWEST, Accept, Accepted, PeerID, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox
from multipaxos.chain.links import (
    DurableState,
    EarlyVote,
    Link,
    Outcome,
    RequestID,
    tag_of,
)
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.exploration.chain.events import parts_of
from multipaxos.instruments.exploration.chain.states import Transition
from multipaxos.instruments.invariants.cluster import VOTES, Invariants, ServerCheck
from multipaxos.instruments.invariants.records import ChosenLink
from multipaxos.machines.state_machine import Command
from multipaxos.speed.pipelining import AcceptedEarly


@dataclass(frozen=True, slots=True)
class HasAccepted:
    """
    An acceptance by the server *uid* on *link*.

    *life* numbers the disk that it was saved on. *value* is None if the message carries only the
    proposal's number.
    """

    link: int
    proposal_id: ProposalID
    value: Link | None
    uid: PeerID
    life: int


@dataclass(frozen=True, slots=True)
class HasPromised:
    """A promise by the server *uid* on *link*; *life* numbers the disk that it was saved on."""

    link: int
    proposal_id: ProposalID
    uid: PeerID
    life: int


@dataclass(frozen=True, slots=True)
class WasAsked:
    """On *link*, acceptors were asked to accept *value* under the proposal's number."""

    link: int
    proposal_id: ProposalID
    value: Link


@dataclass(frozen=True, slots=True)
class HasAcceptedEarly:
    """
    Server *uid* voted early for the value with *tag* on *link*, in that *life* of its disk.

    *vote* is None if the message carries only the tag.
    """

    link: int
    tag: str
    vote: EarlyVote | None
    uid: PeerID
    life: int


Fact: TypeAlias = HasAccepted | HasAcceptedEarly | HasPromised | WasAsked


def facts_on(disk: DurableState, uid: PeerID, life: int) -> Iterator[Fact]:
    """Yield the votes on the *disk* of *uid*, which is in the given *life*."""
    acceptor = disk.acceptor
    yield HasPromised(disk.instance, acceptor.promised_id, uid, life)
    if acceptor.accepted_id > LOWEST:
        yield HasAccepted(disk.instance, acceptor.accepted_id, acceptor.accepted_value, uid, life)
    for vote in disk.early_votes:
        yield HasAcceptedEarly(vote.link, tag_of(vote.value), vote, uid, life)


def facts_in(envelope: Envelope, life: int) -> Iterator[Fact]:
    """Yield the votes that *envelope* shows. *life* is that of its sender's disk."""
    link = envelope.instance
    match envelope.message:
        case Prepare(proposal_id=proposal_id):
            yield HasPromised(link, proposal_id, proposal_id.uid, life)
        case Promise(acceptor=peer, proposal_id=proposal_id):
            yield HasPromised(link, proposal_id, peer, life)
        case Accept(proposal_id=proposal_id, value=value):
            yield WasAsked(link, proposal_id, value)
        case Accepted(acceptor=peer, proposal_id=proposal_id, value=value):
            yield HasAccepted(link, proposal_id, value, peer, life)
            yield HasPromised(link, proposal_id, peer, life)
        case AcceptedEarly(link=later, tag=tag):
            yield HasAcceptedEarly(later, tag, None, envelope.sender, life)
        case _:
            pass


def told_by(outbox: Outbox, disk: DurableState) -> tuple[object, ...]:
    """Return all that the checkers see of *outbox* and of the *disk* before it."""
    votes = tuple(event for event in outbox.events if event.kind in VOTES)
    left = tuple((part.send, part.answers) for part in parts_of(outbox))
    return disk, outbox.save, votes, left


class TransitionChecker:
    """
    The check of one step.

    State: the checkers, fed with the earlier votes, and the links *newly_chosen* by the step.
    """

    def __init__(
        self,
        checkers: Callable[[Callable[[ChosenLink], None]], Invariants],
        chosen: Iterable[tuple[int, Link]],
    ) -> None:
        """Begin with new *checkers*, and the links that were *chosen* already."""
        self.newly_chosen: list[tuple[int, Link]] = []
        self.cluster = checkers(lambda one: self.newly_chosen.append((one.link, one.value)))
        for link, value in chosen:
            self.cluster.take_as_chosen(link, value)

    def tell(self, link: int, facts: Collection[Fact]) -> None:
        """Feed the checkers all *facts* about *link* from before the step."""
        votes = self.cluster.votes
        accepted = [fact for fact in facts if isinstance(fact, HasAccepted)]
        asked = [(fact.proposal_id, fact.value) for fact in facts if isinstance(fact, WasAsked)]
        # If an acceptance carries no value, an Accept or another acceptor's disk supplies it. If
        # neither does, all receivers have closed the link, and the past holds its chosen value.
        known = dict(asked)
        known.update((vote.proposal_id, vote.value) for vote in accepted if vote.value is not None)
        for proposal_id, value in sorted((*asked, *known.items()), key=itemgetter(0)):
            votes.travelled(link, proposal_id, value)
        early = [fact for fact in facts if isinstance(fact, HasAcceptedEarly)]
        by_tag = {fact.tag: fact.vote for fact in early if fact.vote is not None}
        for fact in sorted(early, key=attrgetter("tag", "uid")):
            if fact.tag in by_tag:
                votes.accepted_early(by_tag[fact.tag], fact.uid, life=fact.life)
        for vote in sorted(accepted, key=attrgetter("proposal_id", "uid")):
            if vote.proposal_id in known:
                votes.accepted(link, vote.proposal_id, vote.value, vote.uid, life=vote.life)
        self.newly_chosen.clear()
        promised = [fact for fact in facts if isinstance(fact, HasPromised)]
        for promise in sorted(promised, key=attrgetter("uid", "proposal_id")):
            if promise.proposal_id > LOWEST:
                votes.voted(link, promise.proposal_id, promise.uid, life=promise.life)
                votes.promised(link, promise.proposal_id, promise.uid, life=promise.life)
                votes.promise_reached(link, promise.proposal_id, promise.uid)

    def check(
        self,
        uid: PeerID,
        step: Transition,
        requests: dict[RequestID, Command],
        earlier: dict[RequestID, Outcome | None],
    ) -> None:
        """Check *step* of server *uid*. Raises InvariantViolation."""
        disk = self.cluster.disks[uid]
        disk.state, disk.life = step.outboxes[0][0], step.losses
        check = ServerCheck(self.cluster, uid, disk)
        for _, outbox in step.outboxes:
            for envelope in () if outbox.early is None else outbox.early.send:
                check.sent(envelope)
            if outbox.save is not None:
                disk.state = outbox.save.state
                check.saved(outbox)
            for envelope in outbox.send:
                check.sent(envelope)
            for answer in (answer for part in parts_of(outbox) for answer in part.answers):
                self.cluster.check_return(
                    uid,
                    requests[answer.request_id],
                    answer,
                    earlier=earlier.get(answer.request_id),
                )
