"""
Heartbeats: a master renews its lease without a link, so a cluster at rest decides nothing.

The master asks its peers. One that has promised nothing from the master's link on starts its wait
for the lease again, and says so. With a quorum of such grants the lease counts from the request.

Any rival needs a promise from that quorum, and gets none in time: the master refuses while it
trusts the lease, and the others while they wait. They save nothing, because a restarted server
waits out a whole lease anyway, and one that has lost its disk is no member. Other members make
other quorums, so the master gives up such a lease before it proposes to change them.

A request counts once, so that copies of a dead master's requests hold up no election. A restarted
server cannot tell which it has seen, and grants none until the master has made a new bid.

Whenever this does not work, the master bids with a link. No bid can pass a long link, so while it
applies one, it goes on asking even if its lease has run out. It then counts only the grants for a
request of this instance, in which it has promised nothing. The rules are proved in ``spec/``.
"""

from dataclasses import dataclass, replace
from typing import Any

from typing_extensions import override

from composable_paxos import Accept, PeerID, Prepare, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import Reason, Refusal
from multipaxos.chain.links import Link, NewMaster, Snapshot, has_no_reconfiguration, updates_in
from multipaxos.chain.message_fields import Natural
from multipaxos.chain.messages import (
    HEARTBEAT_RELEASE,
    LEARNER_RELEASE,
    Envelope,
    IAmAt,
    WhereAreYou,
)
from multipaxos.chain.position import LOWEST_ORDINARY_NUMBER
from multipaxos.chain.strategy import Strategy
from multipaxos.speed.hooks import SpeedHooks


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewLease:
    """
    Master to its peers: respect the lease of my *bid* anew.

    *count* numbers its requests from 1. *members_since* is the link that made the present members.
    """

    bid: str
    count: Natural
    members_since: Natural


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseRenewed:
    """
    Reply to that :class:`RenewLease`. A refusal asks for a link instead.

    With *count* 0 it answers no request: it offers to grant the next one, or asks for a link.
    """

    bid: str
    count: Natural
    is_granted: bool = True


class Heartbeats(SpeedHooks):
    """
    Renews the master's lease with a round of messages, and without a link.

    The master asks only peers that have granted its last request, or offered to. It asks the others
    where they are. One that replies without an offer needs links, so the next renewal is a link.

    State of a master:

    - *_willing*, *_present*: the peers that granted or offered since the last renewal was due, and
      those that said where they are.
    - *_request*: the newest of its *_requests*, unless a bid has followed; it was *_asked_in* some
      instance. *_grants* answer it. *_next_lease* measures their lease, until there are enough.
    - *_is_unlinked*: true from its first request until a bid wins.
    - *_busy_at*: the link that was in flight when the last renewal was due.

    State of any server: the bid that it knows to be *_renewed* this way, and the *_rivals* that it
    has refused since, each with its link; the newest request that it has *_granted*; the bid that
    it found on its disk, *_bid_at_start*; and *_free_since*, the link from which on it has left no
    instance with a promise.

    Invariant (OneReader, I10): while a master trusts its lease, no quorum promises a rival.
    """

    strategy = Strategy(
        "heartbeats", needs=("master",), for_masters=True, is_plain=False, is_explored=False
    )

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._granting_peers: set[PeerID] = set()
        self._responding_peers: set[PeerID] = set()
        self._renewal_count = self._renewal_instance = 0
        self._renewal_request: RenewLease | None = None
        self._grants: set[PeerID] = set()
        self._next_lease_timer: Timer | None = None
        self._is_heartbeat_lease = False
        self._in_flight_at_renewal: int | None = None
        self._renewed_bid: NewMaster | None = None
        self._refused_proposers: dict[PeerID, int] = {}
        self._last_granted_renewal: RenewLease | None = None
        self._bid_at_start = self.snapshot.master
        self._no_promise_since = self.instance

    # -- asking ------------------------------------------------------------------------------------

    @override
    def timeout(self, timer: Timer) -> None:
        """Ask for grants when a renewal is due; super() would bid."""
        if timer is self._next_lease_timer:
            self._next_lease_timer = None
        if timer is Timer.RENEWAL and self._may_renew_by_heartbeat():
            self._ask_for_grants()
        else:
            super().timeout(timer)
            if timer is Timer.RENEWAL and self.awaits_own_link:
                self.set_timer(Timer.RENEWAL, self.settings.renewal_head_start_seconds)
                self.ask_around()
        if timer is Timer.RENEWAL:
            self._granting_peers, self._responding_peers = set(), set()
            self._in_flight_at_renewal = self.instance if self.links_in_flight() else None

    def _may_renew_by_heartbeat(self) -> bool:
        return (
            self._may_renew()
            and self._next_lease_timer is None
            # A master that gets no link decided must not keep the others from trying.
            and (self._in_flight_at_renewal != self.instance or self.is_patient_at(self.now))
            and self._responding_peers.intersection(self.peers) <= self._granting_peers
            and self.quorums.have_accepted(
                [self.uid, *self._granting_peers.intersection(self.peers)]
            )
        )

    def _may_renew(self) -> bool:
        """Tell whether this server is the master, and proposes nothing that would end that."""
        return (
            (self.lease is not None or self.awaits_own_link)
            and self._may_grant_renewal()
            and not any(isinstance(link, NewMaster) for link in self.links_in_flight())
            and all(has_no_reconfiguration(updates_in(link)) for link in self.links_in_flight())
        )

    def _may_grant_renewal(self) -> bool:
        """Tell whether members are named, the bid is new to this run, and nothing is promised."""
        has_no_promise = self.paxos.state.promised_id.number < LOWEST_ORDINARY_NUMBER
        is_new_bid = self.snapshot.master != self._bid_at_start
        return has_no_promise and is_new_bid and self.snapshot.charter is not None

    def _ask_for_grants(self) -> None:
        assert self.snapshot.master is not None
        self._renewal_count += 1
        self._renewal_request = RenewLease(
            bid=self.snapshot.master.bid,
            count=self._renewal_count,
            members_since=self._members_since(),
        )
        self._is_heartbeat_lease, self._grants, self._renewal_instance = True, set(), self.instance
        self._next_lease_timer = self._start_next_lease_timer()
        for uid in self.peers:
            if uid in self._granting_peers:
                self.send(uid, self._renewal_request)
            else:
                self.ask_where(uid)
        self._count_grant(self.uid)

    def receive_lease_renewed(self, envelope: Envelope, message: LeaseRenewed) -> None:
        """Count a grant. A peer that refuses is behind, or has a rival: a link settles both."""
        if message.is_granted:
            self._granting_peers.add(envelope.sender)
        if self._renewal_request is None or message.bid != self._renewal_request.bid:
            return
        if self.lease is None and not (
            self._renewal_instance == self.instance and self._may_renew()
        ):
            return
        if not message.is_granted:
            super().timeout(Timer.RENEWAL)
        elif message.count == self._renewal_request.count:
            self._count_grant(envelope.sender)

    def _count_grant(self, uid: PeerID) -> None:
        """Count the grant of *uid*, and trust the next lease if it completes a quorum."""
        self._grants.add(uid)
        if self._next_lease_timer is not None and self.quorums.have_accepted(self._grants):
            lease, self._next_lease_timer = self._next_lease_timer, None
            self._trust_lease(lease)
            self.outbox.reads = tuple(replace(read, lease=lease) for read in self.outbox.reads)
            self.lease_renewed()

    def must_respect_lease(self, uid: PeerID) -> bool:
        """Tell whether *uid* must respect the lease: that of a link binds all who know of it."""
        return not self._is_heartbeat_lease or uid in self._grants

    @override
    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        super().receive_i_am_at(envelope, message)
        self._responding_peers.add(envelope.sender)
        # An older release refuses a renewal when it is beyond the master's link.
        if message.release >= LEARNER_RELEASE:
            self.may_learn_first.add(envelope.sender)
        else:
            self.may_learn_first.discard(envelope.sender)

    # -- what ends such a lease, or must wait for its end ------------------------------------------

    @override
    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        if self._is_heartbeat_lease and self.lease is not None and proposal_id.uid != self.uid:
            return Refusal(Reason.LEASE, "its own lease still runs", {"master": self.uid})
        return super().vote_refusal(proposal_id)

    @override
    def send_accept(self, accept: Accept) -> None:
        reconfigures = not has_no_reconfiguration(updates_in(accept.value))
        if reconfigures and self._is_heartbeat_lease and self.lease is not None:
            self.timeout(self.lease)
        super().send_accept(accept)

    @override
    def next_link(self) -> Link | None:
        link = super().next_link()
        if isinstance(link, NewMaster):
            self._renewal_request = self._next_lease_timer = None  # The bid needs that timer.
        return link

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        old_lease = self.lease
        super().instance_began(learned=learned)
        if self.lease not in (None, old_lease):  # A bid has won.
            self._is_heartbeat_lease = False
            if old_lease is None:
                self._granting_peers = set()
            if self.snapshot.charter is not None:
                self.ask_around()
        if self._refused_proposers and isinstance(learned, NewMaster):
            refused, self._refused_proposers = self._refused_proposers, {}
            for uid in sorted(refused.keys() - {self.master}):
                self.help_peer(uid, refused[uid])

    # -- a server that the requests do not reach ---------------------------------------------------

    @override
    def lease_renewed(self) -> None:
        super().lease_renewed()
        self._renewed_bid = self.snapshot.master

    @override
    def leave_unanswered(self, message: Prepare | Accept, refusal: Refusal) -> None:
        """Ask the master for a link: only that can show a rival, by any route, that it lives."""
        super().leave_unanswered(message, refusal)
        bid = self.snapshot.master
        if refusal.reason is Reason.LEASE and bid is not None and bid == self._renewed_bid:
            self._refused_proposers[message.proposal_id.uid] = self.instance
            self.send(bid.uid, LeaseRenewed(bid=bid.bid, count=0, is_granted=False))

    # -- granting ----------------------------------------------------------------------------------

    @override
    def receive_where_are_you(self, envelope: Envelope, message: WhereAreYou) -> None:
        is_understood = message.release >= HEARTBEAT_RELEASE and envelope.chain_id == self.chain_id
        if is_understood and envelope.sender == self.master and self._is_following():
            self.send(envelope.sender, LeaseRenewed(bid="", count=0))
        super().receive_where_are_you(envelope, message)

    def receive_renew_lease(self, envelope: Envelope, message: RenewLease) -> None:
        """Grant the renewal, or refuse it; and catch up if the master is ahead."""
        if self._is_repeated(message):
            return
        master = self.snapshot.master
        is_granted = (
            self._is_following()
            and master is not None
            and (message.bid, message.members_since) == (master.bid, self._members_since())
            # A learner is beyond the master's link. It must have helped no rival on the way.
            and self._no_promise_since <= envelope.instance
        )
        if is_granted:
            self._last_granted_renewal = message
            self.lease_renewed()
        reply = LeaseRenewed(bid=message.bid, count=message.count, is_granted=is_granted)
        self.send(envelope.sender, reply)
        if self.instance < envelope.instance:
            self.ask_for_help(envelope.sender)

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        if self.paxos.state.promised_id.number >= LOWEST_ORDINARY_NUMBER:
            self._no_promise_since = self.instance + 1
        super().advance_instance(instance, snapshot, learned=learned)

    def _is_repeated(self, request: RenewLease) -> bool:
        last = self._last_granted_renewal
        return last is not None and request.bid == last.bid and request.count <= last.count

    def _is_following(self) -> bool:
        """Tell whether this server votes, respects the master's lease, and has promised nothing."""
        refusal = self.vote_refusal(ProposalID(LOWEST_ORDINARY_NUMBER, self.uid))
        return refusal is not None and refusal.reason is Reason.LEASE and self._may_grant_renewal()
