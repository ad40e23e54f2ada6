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
from multipaxos.chain.fields import Natural
from multipaxos.chain.links import Link, NewMaster, Snapshot, keep_charter, updates_in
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
        self._willing: set[PeerID] = set()
        self._present: set[PeerID] = set()
        self._requests = self._asked_in = 0
        self._request: RenewLease | None = None
        self._grants: set[PeerID] = set()
        self._next_lease: Timer | None = None
        self._is_unlinked = False
        self._busy_at: int | None = None
        self._renewed: NewMaster | None = None
        self._rivals: dict[PeerID, int] = {}
        self._granted: RenewLease | None = None
        self._bid_at_start = self.snapshot.master
        self._free_since = self.instance

    # -- asking ------------------------------------------------------------------------------------

    @override
    def timeout(self, timer: Timer) -> None:
        """Ask for grants when a renewal is due; super() would bid."""
        if timer is self._next_lease:
            self._next_lease = None
        if timer is Timer.RENEWAL and self._may_skip_link():
            self._ask_for_grants()
        else:
            super().timeout(timer)
            if timer is Timer.RENEWAL and self.awaits_own_link:
                self.set_timer(Timer.RENEWAL, self.settings.renewal_head_start_seconds)
                self.ask_around()
        if timer is Timer.RENEWAL:
            self._willing, self._present = set(), set()
            self._busy_at = self.instance if self.links_in_flight() else None

    def _may_skip_link(self) -> bool:
        return (
            self._may_renew()
            and self._next_lease is None
            # A master that gets no link decided must not keep the others from trying.
            and (self._busy_at != self.instance or self.is_patient_at(self.now))
            and self._present.intersection(self.peers) <= self._willing
            and self.quorums.have_accepted([self.uid, *self._willing.intersection(self.peers)])
        )

    def _may_renew(self) -> bool:
        """Tell whether this server is the master, and proposes nothing that would end that."""
        return (
            (self.lease is not None or self.awaits_own_link)
            and self._may_back_renewal()
            and not any(isinstance(link, NewMaster) for link in self.links_in_flight())
            and all(keep_charter(updates_in(link)) for link in self.links_in_flight())
        )

    def _may_back_renewal(self) -> bool:
        """Tell whether members are named, the bid is new to this run, and nothing is promised."""
        is_free = self.paxos.state.promised_id.number < LOWEST_ORDINARY_NUMBER
        is_new = self.snapshot.master != self._bid_at_start
        return is_free and is_new and self.snapshot.charter is not None

    def _ask_for_grants(self) -> None:
        assert self.snapshot.master is not None
        self._requests += 1
        self._request = RenewLease(
            bid=self.snapshot.master.bid,
            count=self._requests,
            members_since=self._members_since(),
        )
        self._is_unlinked, self._grants, self._asked_in = True, set(), self.instance
        self._next_lease = self._time_next_lease()
        for uid in self.peers:
            if uid in self._willing:
                self.send(uid, self._request)
            else:
                self.ask_where(uid)
        self._count_grant(self.uid)

    def receive_lease_renewed(self, envelope: Envelope, message: LeaseRenewed) -> None:
        """Count a grant. A peer that refuses is behind, or has a rival: a link settles both."""
        if message.is_granted:
            self._willing.add(envelope.sender)
        if self._request is None or message.bid != self._request.bid:
            return
        if self.lease is None and not (self._asked_in == self.instance and self._may_renew()):
            return
        if not message.is_granted:
            super().timeout(Timer.RENEWAL)
        elif message.count == self._request.count:
            self._count_grant(envelope.sender)

    def _count_grant(self, uid: PeerID) -> None:
        """Count the grant of *uid*, and trust the next lease if it completes a quorum."""
        self._grants.add(uid)
        if self._next_lease is not None and self.quorums.have_accepted(self._grants):
            lease, self._next_lease = self._next_lease, None
            self._trust_lease(lease)
            self.outbox.reads = tuple(replace(read, lease=lease) for read in self.outbox.reads)
            self.lease_renewed()

    def counts_on(self, uid: PeerID) -> bool:
        """Tell whether *uid* must respect the lease: that of a link binds all who know of it."""
        return not self._is_unlinked or uid in self._grants

    @override
    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        super().receive_i_am_at(envelope, message)
        self._present.add(envelope.sender)
        # An older release refuses a renewal when it is beyond the master's link.
        if message.release >= LEARNER_RELEASE:
            self.may_learn_first.add(envelope.sender)
        else:
            self.may_learn_first.discard(envelope.sender)

    # -- what ends such a lease, or must wait for its end ------------------------------------------

    @override
    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        if self._is_unlinked and self.lease is not None and proposal_id.uid != self.uid:
            return Refusal(Reason.LEASE, "its own lease still runs", {"master": self.uid})
        return super().vote_refusal(proposal_id)

    @override
    def send_accept(self, accept: Accept) -> None:
        amends = not keep_charter(updates_in(accept.value))
        if amends and self._is_unlinked and self.lease is not None:
            self.timeout(self.lease)
        super().send_accept(accept)

    @override
    def next_link(self) -> Link | None:
        link = super().next_link()
        if isinstance(link, NewMaster):
            self._request = self._next_lease = None  # The bid needs that timer.
        return link

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        before = self.lease
        super().instance_began(learned=learned)
        if self.lease not in (None, before):  # A bid has won.
            self._is_unlinked = False
            if before is None:
                self._willing = set()
            if self.snapshot.charter is not None:
                self.ask_around()
        if self._rivals and isinstance(learned, NewMaster):
            rivals, self._rivals = self._rivals, {}
            for uid in sorted(rivals.keys() - {self.master}):
                self.help_peer(uid, rivals[uid])

    # -- a server that the requests do not reach ---------------------------------------------------

    @override
    def lease_renewed(self) -> None:
        super().lease_renewed()
        self._renewed = self.snapshot.master

    @override
    def leave_unanswered(self, message: Prepare | Accept, refusal: Refusal) -> None:
        """Ask the master for a link: only that can show a rival, by any route, that it lives."""
        super().leave_unanswered(message, refusal)
        bid = self.snapshot.master
        if refusal.reason is Reason.LEASE and bid is not None and bid == self._renewed:
            self._rivals[message.proposal_id.uid] = self.instance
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
            and self._free_since <= envelope.instance
        )
        if is_granted:
            self._granted = message
            self.lease_renewed()
        reply = LeaseRenewed(bid=message.bid, count=message.count, is_granted=is_granted)
        self.send(envelope.sender, reply)
        if self.instance < envelope.instance:
            self.ask_for_help(envelope.sender)

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        if self.paxos.state.promised_id.number >= LOWEST_ORDINARY_NUMBER:
            self._free_since = self.instance + 1
        super().advance_instance(instance, snapshot, learned=learned)

    def _is_repeated(self, request: RenewLease) -> bool:
        last = self._granted
        return last is not None and request.bid == last.bid and request.count <= last.count

    def _is_following(self) -> bool:
        """Tell whether this server votes, respects the master's lease, and has promised nothing."""
        refusal = self.vote_refusal(ProposalID(LOWEST_ORDINARY_NUMBER, self.uid))
        return refusal is not None and refusal.reason is Reason.LEASE and self._may_back_renewal()
