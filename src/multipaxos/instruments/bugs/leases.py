"""Deliberate bugs in master leases: two servers rely on a lease at the same instant."""

from typing import Any

from typing_extensions import override

from composable_paxos import Accept, PeerID, Prepare
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link, NewMaster
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import lease_bug
from multipaxos.instruments.invariants.names import ONE_READER


@lease_bug(
    "lease-from-learning",
    plan={"faults": "cruel", "servers": 5},
    shortest={ONE_READER: (12, 1_028)},
)
class CountsFromLearning(BaseReplicatedValue):
    """
    Counts its lease from when it learns of it.

    Mistake: the others start counting when they learn of the election, which may be first: they
    need one message fewer. For the length of that delay, two servers trust a lease.

    Rule: the holder counts from when it sent its request, the others from a later moment, so
    that the holder's time ends first (Gray and Cheriton, Leases, 1989, section 2; Paxos Made Live,
    Chandra et al., 2007, 5.2).

    Met: in the program that this project descends from, and in most first designs: "we are master
    from now on".
    """

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        before = self.lease
        super().instance_began(learned=learned)
        # self.lease is the timer of the lease, and changes when a bid wins. That timer has run
        # since the bid was sent. Setting it again makes it count from now.
        if self.lease is not None and self.lease is not before:
            self.set_timer(self.lease, self.settings.held_lease_seconds)


@lease_bug(
    "lease-from-asking",
    plan={"faults": "rough", "servers": 5},
    bounds={"servers": 3, "proposers": 2, "firings": 2, "elected": 1},
    shortest={ONE_READER: (8, 13_906)},
)
class CountsFromAsking(BaseReplicatedValue):
    """
    Extends its lease when it asks for a renewal.

    Mistake: the renewal counts as granted once it is sent. A partitioned master keeps asking, and
    keeps trusting a lease that nobody respects any more.

    Rule: a lease is extended when the renewal is known to be chosen, and counts from when the
    renewal was sent (Gray and Cheriton, Leases, 1989, section 2).

    Met: in the program that this project descends from (two masters for nine seconds), and wherever
    sending a heartbeat, not its acknowledgement, keeps a leader in office.
    """

    @override
    def send_accept(self, accept: Accept) -> None:
        super().send_accept(accept)
        # A master renews its lease by proposing a NewMaster link. Restart the timer of the current
        # lease as soon as that proposal is sent.
        if self.lease is not None and isinstance(accept.value, NewMaster):
            self.set_timer(self.lease, self.settings.held_lease_seconds)


@lease_bug(
    "lease-from-catch-up",
    plan={"faults": "cruel", "rate": 4.0},
    shortest={ONE_READER: (12, 1_239)},
)
class CountsFromCatchUp(BaseReplicatedValue):
    """
    Begins its lease when a catch-up names it.

    Mistake: a catch-up says what was decided, not when. The election may be minutes old, and the
    others may have stopped respecting it.

    Rule: a lease is a promise about time, so its holder must have started the timer before
    requesting it (Gray and Cheriton, Leases, 1989, section 2).

    Met: where a snapshot or a replayed log runs through the same code as a fresh decision.
    """

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        # After a catch-up, *learned* is None. The correct server would bid again; this one starts
        # a lease timer and trusts it. Leases alternate between two timers, called left and right.
        if learned is None and self.lease is None and self.master == self.uid:
            self.lease = Timer.LEASE_LEFT
            self.set_timer(self.lease, self.settings.held_lease_seconds)


@lease_bug(
    "lease-not-given-up",
    # "operations" adds an operator, who requests hand-overs. "brevity" would make the old master a
    # distinguished learner, and so usually the first to learn the link.
    plan={"operations": True, "without": ("brevity",)},
    bounds={"servers": 3, "links": 3, "elected": 1, "handovers": 1, "firings": 0},
    shortest={ONE_READER: (9, 17_357)},
)
class HandsOverWithItsLease(BaseReplicatedValue):
    """
    Keeps its lease during a hand-over.

    Mistake: "I am master until the chain names another". The others may learn of the hand-over
    first. They stop respecting the old lease, and grant the successor a new one, while the old
    master still answers reads alone.

    Rule: a holder may give up a lease early, but must stop relying on it before it says so (Gray
    and Cheriton, Leases, 1989, section 2).

    Met: where leadership transfer is added to a system that already reads under a lease.
    """

    @override
    def send_accept(self, accept: Accept) -> None:
        lease = self.lease
        super().send_accept(accept)
        if lease is not None and self.lease is None and isinstance(accept.value, NewMaster):
            # super() has just given up the lease. Take it back, and do not cancel its timer.
            self.lease = lease
            del self.outbox.timers[lease]


@lease_bug(
    "lease-not-waited-out",
    plan={"faults": "rough", "rate": 4.0},
    bounds={"writes": 0, "crashes": 1, "firings": 2},
    shortest={ONE_READER: (12, 3_709)},
)
class ForgetsLeasesAtRestart(BaseReplicatedValue):
    """
    Respects no lease after a restart.

    Mistake: the timer that kept this server from helping a rival was in memory, and memory is gone.
    Two servers that restart elect a new master while the old one reads from its own state.

    Rule: a server that granted a lease still respects it after a crash: it remembers the expiry, or
    waits for the longest possible lease (Gray and Cheriton, Leases, 1989, section 2).

    Met: in rolling restarts, which restart a majority within one lease.
    """

    @override
    def joined(self) -> None:
        super().joined()
        # On a restart, super() begins to wait out the master's lease. End that wait at once, by
        # acting as if its timer had fired.
        self.cancel_timer(Timer.FOREIGN_LEASE)
        self.timeout(Timer.FOREIGN_LEASE)


@lease_bug("lease-not-caught-up", shortest={ONE_READER: (11, 927)})
class ForgetsLeasesInCatchUp(BaseReplicatedValue):
    """
    Ignores a lease that it learned in a catch-up.

    Mistake: only the servers that took part in the election respect the lease. One that was away
    votes for a rival as soon as it has caught up.

    Rule: a server that votes on a later link respects a lease granted by an earlier one, however it
    learned of it. Otherwise the next election's quorum may contain no server that does.

    Met: in the program that this project descends from, where a catch-up carried the value alone.
    """

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        # After a catch-up, *learned* is None, and super() begins to wait out the master's lease.
        # End that wait at once, by acting as if its timer had fired.
        if learned is None:
            self.cancel_timer(Timer.FOREIGN_LEASE)
            self.timeout(Timer.FOREIGN_LEASE)


@lease_bug(
    "lease-respected-early",
    # "variety" is the seed for swarm testing; "founded" starts with a bootstrapped cluster.
    plan={"variety": 214, "founded": True, "faults": "calm", "seconds": 10.0},
    shortest={ONE_READER: (12, 1_504)},
)
class RespectsFromPrepare(BaseReplicatedValue):
    """
    Counts a lease from the request for it.

    Mistake: the others must wait out the lease, so they count from the first they hear of it: the
    Prepare. The master starts its timer later, when it sends its bid, so it trusts the lease for
    longer than they wait.

    Rule: a server that grants a lease starts counting after the holder does (Gray and
    Cheriton, Leases, 1989, section 2).

    Met: where both sides assume that an exchange starts with its first message.
    """

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._last_prepare: tuple[int, PeerID] | None = None
        """The instance in which a server last asked for promises, and that server."""
        self._has_lease_expired = False
        """Whether the lease that was counted from that request has ended."""

    @override
    def receive_prepare(self, message: Prepare) -> None:
        super().receive_prepare(message)
        proposer = message.proposal_id.uid
        is_new_request = (self.instance, proposer) != self._last_prepare
        if self.master is None and proposer != self.uid and is_new_request:
            self._last_prepare = (self.instance, proposer)
            self._has_lease_expired = False
            self.set_timer(Timer.FOREIGN_LEASE, self.settings.lease_seconds)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        decided_link = self.instance - 1
        if isinstance(learned, NewMaster) and self._last_prepare == (decided_link, learned.uid):
            # Discard the timer that super() set, so that the Prepare's timer keeps running.
            self.outbox.timers.pop(Timer.FOREIGN_LEASE, None)
            if self._has_lease_expired:
                self.timeout(Timer.FOREIGN_LEASE)

    @override
    def timeout(self, timer: Timer) -> None:
        self._has_lease_expired |= timer is Timer.FOREIGN_LEASE
        super().timeout(timer)
