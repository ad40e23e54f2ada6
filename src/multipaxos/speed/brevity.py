"""Brevity: acceptances go only to a distinguished learner, the proposer."""

from dataclasses import replace
from typing import Any

from typing_extensions import override

from composable_paxos import Accept, Accepted, PeerID, ProposalID, Resolution
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Founding, Link, RequestID, Snapshot, Update, updates_in
from multipaxos.chain.messages import Envelope, Sync
from multipaxos.chain.strategy import Strategy
from multipaxos.speed.hooks import SpeedHooks


class DistinguishedLearner(SpeedHooks):
    """
    Sends acceptances, without their value, only to the proposer, which announces decisions.

    Every server is asked to accept, and a number stands for one value (OneValuePerNumber). So an
    acceptance needs no value; and a server that accepted the decided proposal needs only its number
    to know the link. Each message says which number decided the previous link; usually that message
    is the next Accept. If none follows, the others are told after *tell_seconds*, or at once if one
    of their clients waits. With n servers a link takes 2(n - 1) messages; telling all takes
    (n + 1)(n - 1), most of them with the value. (Paxos Made Simple, 2.3: a distinguished learner)

    State:

    - *_resolved_by*: the proposal that resolved the current link.
    - *_of_others*: the queued requests of other servers' clients.
    - *_to_tell*: the link that the others have yet to hear this server is at; None if they know.
    """

    strategy = Strategy("brevity", is_plain=False, for_masters=True)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._resolved_by: ProposalID | None = None
        self._of_others: set[RequestID] = set()
        self._to_tell: int | None = None

    @override
    def tell_acceptance(self, accepted: Accepted) -> None:
        """Tell the proposer, this server, and plain servers; super() tells all."""
        if self.speaks_plainly(accepted.proposal_id.uid):
            # A plain proposer announces no decision, so everybody must count the votes.
            super().tell_acceptance(accepted)
            return
        self.send(self.uid, accepted)
        for uid in self.peers:
            if self.speaks_plainly(uid):
                self.send(uid, accepted)
            elif uid == accepted.proposal_id.uid:
                self.send(uid, replace(accepted, value=None))

    @override
    def found_plain(self, uid: PeerID) -> None:
        """Make up for the acceptance that *uid* did not get: it learns only by counting them."""
        super().found_plain(uid)
        number, value = self.paxos.state.accepted_id, self.paxos.state.accepted_value
        if value is not None:
            self.send(uid, Accepted(acceptor=self.uid, proposal_id=number, value=value))

    @override
    def receive_accepted(self, message: Accepted) -> None:
        """Fill in the value that an acceptor left out: a number stands for one value."""
        if message.value is None:
            message = replace(message, value=self.paxos.value_of(message.proposal_id))
        super().receive_accepted(message)

    @override
    def take_hint(self, envelope: Envelope) -> None:
        super().take_hint(envelope)
        accepted = self.paxos.state
        if (
            envelope.instance == self.instance + 1
            and envelope.decided_by == accepted.accepted_id
            and envelope.chain_id == self._chain_of(accepted.accepted_value)
        ):
            self.resolve(
                Resolution(
                    proposal_id=accepted.accepted_id,
                    value=accepted.accepted_value,
                    acceptors=frozenset(),
                )
            )

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        super().take_update(update, origin=origin)
        if origin != self.uid and update.request_id in self.queue:
            self._of_others.add(update.request_id)

    @override
    def resolve(self, resolution: Resolution) -> None:
        number, link = self.instance, resolution.value
        others_wait = self._others_wait_for(link)
        self._resolved_by = resolution.proposal_id
        super().resolve(resolution)
        self._resolved_by = None
        if resolution.proposal_id.uid == self.uid and self.instance == number + 1:
            self._announce(link, at_once=others_wait)

    def _others_wait_for(self, link: Link) -> bool:
        waiting = self._of_others
        return bool(waiting) and any(update.request_id in waiting for update in updates_in(link))

    def _announce(self, link: Link, *, at_once: bool) -> None:
        """Tell the others that *link* is decided, unless the next Accept has done that."""
        if self.paxos.asked_to_accept:
            return
        if at_once:
            self._tell_all()
        else:
            self._to_tell = self.instance
            self.set_timer(Timer.TELL, self.seconds_to_tell(link))

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        self.decided_by, self._resolved_by = self._resolved_by, None
        self._stop_waiting()
        super().advance_instance(instance, snapshot, learned=learned)
        self._of_others.intersection_update(self.queue)

    @override
    def send_accept(self, accept: Accept) -> None:
        self._stop_waiting()
        super().send_accept(accept)

    def timeout_tell(self) -> None:
        """Tell the others what was decided, unless a later message did."""
        if self._to_tell == self.instance:
            self._tell_all()

    def _chain_of(self, link: Link) -> str:
        # A server may found a chain twice, if it lost its memory, and use one number in both.
        return link.chain_id if isinstance(link, Founding) else self.chain_id

    def _tell_all(self) -> None:
        self._to_tell = None
        for uid in self.peers:
            # A plain server counts acceptances itself. If it is ahead, it would read this as a call
            # for help.
            if not self.speaks_plainly(uid):
                self.send(uid, Sync(votes_from=self.votes_from))

    def _stop_waiting(self) -> None:
        if self._to_tell is not None:
            self._to_tell = None
            self.cancel_timer(Timer.TELL)
