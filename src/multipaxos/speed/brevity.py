"""
A strategy that makes the proposer the distinguished learner.

A plain peer still gets full acceptances.
"""

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Any

from typing_extensions import override

from composable_paxos import Accept, Accepted, PeerID, ProposalID, Resolution
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import (
    Founding,
    Link,
    RequestID,
    Snapshot,
    Update,
    has_no_reconfiguration,
    updates_in,
)
from multipaxos.chain.messages import Envelope, Sync
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.chain.strategy import Strategy
from multipaxos.speed.hooks import SpeedHooks

VOTES_SEEN_BY_FOLLOWER = 2
"""How many votes a follower gets to count: the master's, and its own."""


class DistinguishedLearner(SpeedHooks):
    """
    Sends acceptances, without their value, only to the proposer and to followers that wait.

    Every server is asked to accept, and a number stands for one value (OneValuePerNumber). So an
    acceptance needs no value; and a server that accepted the decided proposal needs only its number
    to know the link. Each message says which number decided the previous link; usually that message
    is the next Accept. If no message follows, the peers are notified after *tell_seconds*, or at
    once if their clients wait. With n servers a link takes 2(n - 1) messages; broadcasting takes
    (n + 1)(n - 1), most of them with the value. (Paxos Made Simple, 2.3: a distinguished learner)

    Where two votes decide, a follower whose client waits needs no notice. The master makes it a
    second *learner*: it sends that follower its own vote, and the follower adds its own. That saves
    a round trip. The Accept cannot stand for this vote, because it leaves before the master's save
    (ResolvedMeansChosen). The follower then knows the link before the master does, which is why a
    master's reads wait for the links in flight (Linearizable).
    """

    # "brevity" is its name in the configuration. It is only for servers that elect a master.
    strategy = Strategy("brevity", is_plain=False, for_masters=True)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._resolved_by: ProposalID | None = None
        """The proposal that resolved the current link."""
        self._origins: dict[RequestID, PeerID] = {}
        """The peer that forwarded each queued request. Local requests have no entry."""
        self._unnotified_peers: tuple[PeerID, ...] = ()
        """The peers that have yet to hear of the last decision, while the timer runs."""
        self._deferred_master_vote: Accepted | None = None
        """A vote that has overtaken its Accept, as it does if the link is large."""

    @override
    def is_steady(self) -> bool:
        """Disable the fast path while a former master owes a notice, or a vote is deferred."""
        waiting_peers = self._origins or self._unnotified_peers or self.learners
        owes_announcement = waiting_peers and self.master != self.uid
        return not (owes_announcement or self._deferred_master_vote) and super().is_steady()

    @override
    def tell_acceptance(self, accepted: Accepted) -> None:
        """Send only to the proposer, this server, its learners and plain peers, unlike super()."""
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
        self.send_vote_to_learners(accepted)
        if self._deferred_master_vote is not None:
            self.take_later(self._deferred_master_vote)  # Handle it before this event ends.
            self._deferred_master_vote = None

    def send_vote_to_learners(self, accepted: Accepted) -> None:
        """Send this server's vote to its learners, if it is the master's for its own proposal."""
        if self.learners and accepted.proposal_id == (MASTERS_NUMBER, self.uid):
            vote = Accepted(acceptor=self.uid, proposal_id=accepted.proposal_id, value=None)
            for uid in self.learners:
                self.send(uid, vote)

    @override
    def add_learners(self, number: int, link: Link) -> None:
        """If two votes decide, make learners of the peers that forwarded the requests in *link*."""
        if not self._origins:
            return
        updates = updates_in(link)
        if self.quorums.accept_size == VOTES_SEEN_BY_FOLLOWER and has_no_reconfiguration(updates):
            for update in updates:
                if self._origins.get(update.request_id) in self.may_learn_first:
                    uid = self._origins.pop(update.request_id)
                    self.learners[uid] = max(number, self.learners.get(uid, number))

    @override
    def found_plain(self, uid: PeerID) -> None:
        """Send the plain peer *uid* the acceptance that it missed. It learns only by counting."""
        super().found_plain(uid)
        number = self.paxos.state.accepted_id
        value = self.paxos.state.accepted_value
        if value is not None:
            self.send(uid, Accepted(acceptor=self.uid, proposal_id=number, value=value))

    @override
    def receive_accepted(self, message: Accepted) -> None:
        """Fill in the value that an acceptor left out: a number stands for one value."""
        if message.value is None:
            number = message.proposal_id
            message = replace(message, value=self.paxos.value_of(number))
            if number == (MASTERS_NUMBER, message.acceptor):
                if message.value is None:
                    self._deferred_master_vote = message
                else:  # This server's own vote is not counted yet if it was pipelined.
                    self.paxos.receive_accepted(replace(message, acceptor=self.uid))
        super().receive_accepted(message)

    @override
    def take_hint(self, envelope: Envelope) -> None:
        """Learn the current link from the decision that is piggybacked on *envelope*."""
        super().take_hint(envelope)
        accepted = self.paxos.state
        if (
            envelope.instance == self.instance + 1
            and envelope.decided_by == accepted.accepted_id
            and envelope.chain_id == self._chain_of(accepted.accepted_value)
            and self.may_learn(accepted.accepted_value)
        ):
            # The envelope reports that the proposal which this server accepted was chosen.
            resolution = Resolution(
                proposal_id=accepted.accepted_id,
                value=accepted.accepted_value,
                acceptors=frozenset(),
            )
            self.resolve(resolution)

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        super().take_update(update, origin=origin)
        if origin != self.uid and update.request_id in self.queue:
            self.record_origin((update,), origin)

    def record_origin(self, updates: Iterable[Update], origin: PeerID) -> None:
        """Note that clients of the server *origin* wait for *updates*."""
        for update in updates:
            self._origins[update.request_id] = origin

    @override
    def resolve(self, resolution: Resolution) -> None:
        number = self.instance
        link = resolution.value
        waiting = self._servers_waiting_for(link)
        self._resolved_by = resolution.proposal_id
        super().resolve(resolution)
        self._resolved_by = None
        if resolution.proposal_id.uid == self.uid and self.instance == number + 1:
            self.announce_link(link, waiting)

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        # A chain that begins with a backup skips links, which no proposal has decided.
        self.decided_by = self._resolved_by if instance == self.instance + 1 else None
        self._resolved_by = None
        self._deferred_master_vote = None
        self.cancel_announcement()
        self._drop_finished_learners(instance)
        super().advance_instance(instance, snapshot, learned=learned)
        self._forget_origins()

    @override
    def send_accept(self, accept: Accept) -> None:
        self.cancel_announcement()
        if accept.proposal_id.number == MASTERS_NUMBER:
            self.add_learners(self.instance, accept.value)
        super().send_accept(accept)

    def timeout_tell(self) -> None:
        """Tell the others what was decided, unless a later message did."""
        unnotified = self._unnotified_peers
        self._unnotified_peers = ()
        self._notify_of_decision(unnotified)

    def _chain_of(self, link: Link) -> str:
        # A server that lost its disk may propose the foundings of two chains with one number.
        return link.chain_id if isinstance(link, Founding) else self.chain_id

    def _servers_waiting_for(self, link: Link) -> Collection[PeerID]:
        if not self._origins:
            return ()
        request_ids = (update.request_id for update in updates_in(link))
        return {self._origins[key] for key in request_ids if key in self._origins}

    def _forget_origins(self) -> None:
        if self._origins:
            self._origins = {key: uid for key, uid in self._origins.items() if key in self.queue}

    def _drop_finished_learners(self, instance: int) -> None:
        if self.learners:
            self.learners = {
                uid: last_link for uid, last_link in self.learners.items() if last_link >= instance
            }

    def pop_waiting_peers(self, link: Link) -> Collection[PeerID]:
        """Forget who waited for *link*, which was just applied. Return the peers to notify."""
        if not (self._origins or self.learners):
            return ()
        waiting = self._servers_waiting_for(link)
        self._forget_origins()
        self._drop_finished_learners(self.instance)
        return waiting

    def announce_link(self, link: Link, waiting: Collection[PeerID]) -> None:
        """Announce *link* to the *waiting* peers now and the rest soon, unless an Accept did."""
        if self.paxos.asked_to_accept:
            return
        self._unnotified_peers = self.peers
        if waiting:
            self._notify_of_decision([uid for uid in self._unnotified_peers if uid in waiting])
            self._unnotified_peers = tuple(
                uid for uid in self._unnotified_peers if uid not in waiting
            )
        if self._unnotified_peers:
            seconds = self.settings.tell_seconds if waiting else self.seconds_to_tell(link)
            self.set_timer(Timer.TELL, seconds)

    def _notify_of_decision(self, uids: Iterable[PeerID]) -> None:
        for uid in uids:
            # A Sync reports this server's position, and the first link on which it may vote. A
            # plain peer counts acceptances itself, and if ahead would see a catch-up request.
            if not self.speaks_plainly(uid):
                self.send(uid, Sync(votes_from=self.votes_from))

    def cancel_announcement(self) -> None:
        """Cancel the pending announcement, because the next message will carry the decision."""
        if self._unnotified_peers:
            self._unnotified_peers = ()
            self.cancel_timer(Timer.TELL)
