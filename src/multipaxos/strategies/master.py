"""
A strategy that elects a master, which decides links in one round trip.

A *foreign* lease is another server's.
"""

from typing import Any

from typing_extensions import override

from composable_paxos import Accept, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link, NewMaster, updates_in
from multipaxos.chain.replicated_value import MASTERS_NUMBER, BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.charter import MULTIPAXOS, apply_charter_command


class MasterLease(BaseReplicatedValue):
    """
    Seeks mastership, renews it, and as master skips phase 1.

    The log is safe without any clock: proposal number 1 of each instance has one owner, the master
    that the earlier links have elected (MastersNumber). The lease decides only who proposes, and
    who may serve reads locally. Two timers, the left and the right "hourglass", alternate: one
    measures the current lease, and the other starts when a bid for the next lease is sent.

    An Accept under number 1 may leave before its own acceptance is saved (see
    :mod:`multipaxos.speed.group_commit`). So a server uses that number only after a link that holds
    a bid it made since its last start. When it sends an Accept for link k, all links below k are
    decided, so none can hold a bid made after a later restart. After that restart it therefore uses
    number 1 only above k (OneValuePerNumber).
    """

    strategy = Strategy("master", for_masters=True)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.should_bid = False
        """True if the next link should be a bid."""
        self.bid: NewMaster | None = None
        """This server's pending bid."""
        self._winning_bid_id: str | None = None
        """The id of the last bid that this server has made since its start and has seen win."""
        self._updates_have_priority = False
        """True right after a bid has won, so that updates go before the next bid."""
        self._bid_timer: Timer | None = None
        """The timer that measures the lease of the pending bid, once that has been sent."""

    @property
    @override
    def is_elected(self) -> bool:
        master = self.snapshot.master
        return master is not None and master.bid == self._winning_bid_id

    @override
    def joined(self) -> None:
        super().joined()
        if self.master in (None, self.uid):
            self._wait_for_election()

    @override
    def foreign_lease_ended(self) -> None:
        super().foreign_lease_ended()
        self._wait_for_election()

    @override
    def next_link(self) -> Link | None:
        # If a link takes longer than a renewal's head start, the next renewal is always due. A
        # master that only renewed would keep its lease and answer no client.
        is_due = self.should_bid and not self._has_bid_in_flight()
        if not is_due:
            return super().next_link()
        updates = super().next_link() if self._updates_have_priority else None
        if updates is not None:
            return updates
        self.should_bid = False
        # The random id distinguishes this bid from a bid made before a crash, whose timer is gone.
        self.bid = NewMaster(
            uid=self.uid, lease_seconds=self.settings.lease_seconds, bid=self.draw_name()
        )
        return self.bid

    def _has_bid_in_flight(self) -> bool:
        # An expired bid counts too. The others may choose each bid of a master that no longer hears
        # them, and would then respect one lease after the other.
        return NewMaster in map(type, self.links_in_flight())

    @override
    def start_round(self) -> None:
        # If this server has neither proposed nor promised in this instance, number 1 is unused.
        if self.is_elected and self.is_untouched:
            master_proposal_id = ProposalID(MASTERS_NUMBER, self.uid)
            own_value = self.paxos.wish
            self.send_accept(self.paxos.skip_prepare(master_proposal_id, own_value))
        else:
            super().start_round()

    @override
    def charter_changed(self) -> None:
        """Step down or start an election if the new charter requires it."""
        super().charter_changed()
        if not self.is_member:
            self.should_bid = False
            self._end_lease()
            for timer in (Timer.ELECTION, Timer.RENEWAL):
                self.cancel_timer(timer)
        elif self.master == self.uid:
            self.should_bid |= not self.is_elected  # The master may be an earlier incarnation.
        elif self.master is None and self.instance > 1:
            # The master has left, or this server is new. The first voter skips the random wait.
            self._end_lease()
            self.should_bid |= self.uid == self.voters[0]
            self._wait_for_election()

    @override
    def send_accept(self, accept: Accept) -> None:
        if self.lease is not None and self._deposes_us(accept.value):
            # Servers that learn this link stop respecting the lease, perhaps before we learn it.
            self._end_lease()
        self._start_bid_timer(accept.value)
        super().send_accept(accept)

    @override
    def voted_early(self, link: Link) -> None:
        # With pipelining, *link* is proposed before the previous link is decided.
        super().voted_early(link)
        self._start_bid_timer(link)

    def _start_bid_timer(self, link: Link) -> None:
        """Start to measure the lease if *link*, which is about to be sent, is the new bid."""
        if link == self.bid and self._bid_timer is None:
            # The others learn of the bid's success later, and respect the lease from then on, so
            # ours ends first. Retransmission does not restart the timer.
            self._bid_timer = self._start_next_lease_timer()

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        # *learned* is the link that was just decided; None if there is none, as after a snapshot.
        may_name_master = learned is None or isinstance(learned, NewMaster)
        self._updates_have_priority = may_name_master and self.master == self.uid
        if isinstance(learned, NewMaster) and learned == self.bid:
            self._winning_bid_id = learned.bid
            self._on_bid_won()
        else:
            if self.bid not in self.links_in_flight():
                self._drop_bid()
            if may_name_master:
                self._on_master_named()
        super().instance_began(learned=learned)

    def end_update_priority(self) -> None:
        """Let a bid go first again, since a link of updates has been decided."""
        self._updates_have_priority = False

    def timeout_election(self) -> None:
        """Bid for mastership."""
        self._seek_mastership()

    def timeout_renewal(self) -> None:
        """Bid for the next lease."""
        self._seek_mastership()

    def timeout_left_hourglass(self) -> None:
        """End the lease, or the bid, that it measures."""
        self._on_lease_timer_expired(Timer.LEASE_LEFT)

    def timeout_right_hourglass(self) -> None:
        """End the lease, or the bid, that it measures."""
        self._on_lease_timer_expired(Timer.LEASE_RIGHT)

    def _on_lease_timer_expired(self, timer: Timer) -> None:
        if timer is self.lease:
            self._end_lease()
            if self.bid is None:
                self._seek_mastership()
        elif timer is self._bid_timer:
            # If this bid still wins, its lease has already expired.
            self._drop_bid()

    def _deposes_us(self, link: Link) -> bool:
        """Return whether *link* names another master, or removes this server from the members."""
        if isinstance(link, NewMaster):
            return link.uid != self.uid
        charter = self.snapshot.charter
        if charter is None:
            return False
        for update in updates_in(link):
            if update.command[0] == MULTIPAXOS:  # An admin command, which may change the members.
                changed, _ = apply_charter_command(charter, self.instance, update.command)
                charter = changed or charter
        return charter.member(self.uid) is None

    def _wait_for_election(self) -> None:
        # The lease ends everywhere at about the same time. A random wait lets one server go first.
        self.set_timer(Timer.ELECTION, self.rng.uniform(0, self.settings.election_seconds_max))

    def _seek_mastership(self) -> None:
        self.should_bid = True
        self.propose_next()

    def _on_bid_won(self) -> None:
        assert self._bid_timer is not None, "OneReader: a bid outlived its timer"
        self._trust_lease(self._bid_timer)
        self._bid_timer = self.bid = None
        self.cancel_timer(Timer.ELECTION)

    def _on_master_named(self) -> None:
        # Being named by the chain is not enough: a master needs a bid of this process whose timer
        # still runs. A server named without a live bid bids again.
        self._winning_bid_id = None
        if self.master == self.uid:
            self.should_bid = True
        elif self.master is not None:
            self.should_bid = False
            self.cancel_timer(Timer.ELECTION)
            self.cancel_timer(Timer.RENEWAL)
            self._end_lease()

    def _drop_bid(self) -> None:
        if self.bid is not None:
            self.should_bid = True
        if self._bid_timer is not None:
            self.cancel_timer(self._bid_timer)
        self._bid_timer = None
        self.bid = None
