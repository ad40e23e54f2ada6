"""Deliberate liveness bugs: the servers stay safe, but make no progress."""

from typing_extensions import override

from composable_paxos import LOWEST, Prepare
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link, Updates
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import liveness_bug, redis_clients_plan
from multipaxos.strategies.master import MasterLease


@liveness_bug("no-retransmission", plan={"faults": "rough"})
class NeverRepeats(BaseReplicatedValue):
    """
    Never repeats a message.

    Mistake: a lost message is lost for good. The round waits for replies to a request that nobody
    received, and blocks everything after it.

    Rule: messages can be lost (Paxos Made Simple, 2.1), so a proposer repeats what is not answered,
    and somebody takes over from one that fell silent (2.4: progress).

    Met: in the program that this project descends from, whose retransmission came after a thousand
    seconds; and in code that was only ever run on one machine, where UDP loses nothing.
    """

    @override
    def timeout(self, timer: Timer) -> None:
        """Ignore the timers that repeat a request, take over a link, or retry a lost round."""
        if timer not in (Timer.RETRANSMIT, Timer.TAKEOVER, Timer.BACKOFF):
            super().timeout(timer)


@liveness_bug("backoff-in-step", plan={"faults": "none", "rate": 8.0, "seconds": 1.0})
class BacksOffInStep(BaseReplicatedValue):
    """
    Backs off without randomness.

    Mistake: a proposer gives up its round as soon as it sees a higher Prepare, and tries again
    after a fixed time. Two proposers that collide wait equally long and collide again. Each new
    number arrives before the other's Accept, so neither finishes until the network is uneven.

    Rule: two proposers can keep each other from finishing for ever; randomness or a distinguished
    proposer must break the tie (Paxos Made Simple, 2.4; Fischer, Lynch and Paterson, Impossibility
    of Distributed Consensus with One Faulty Process, 1985).

    Met: as "retry after 100 ms", in consensus as on any shared wire: Ethernet randomizes its
    backoff for the same reason.
    """

    @override
    def receive_prepare(self, message: Prepare) -> None:
        super().receive_prepare(message)
        # The correct proposer keeps its round until acceptors refuse it. LOWEST means no round.
        if LOWEST < self.paxos.proposal_id < message.proposal_id:
            self.round_lost(message)

    @override
    def round_lost(self, prepare: Prepare) -> None:
        """Wait a fixed time, instead of super()'s random, growing backoff."""
        self.cancel_timer(Timer.RETRANSMIT)
        self.set_timer(Timer.BACKOFF, self.settings.backoff_seconds_min / 10)


@liveness_bug(
    "batch-without-timer",
    master=True,
    # A pipelining master would try again every millisecond, for the whole minute of waiting.
    plan={"faults": "none", "seconds": 1.0, "without": ("pipelining",)},
)
class WaitsForCompany(BaseReplicatedValue):
    """
    Lets a lone update wait for ever for company.

    Mistake: under load a batch is always full in an instant, so tests of throughput pass. But the
    last write before a pause is never proposed.

    Rule: a proposed value is eventually chosen (Paxos Made Simple, 2.1), so whatever is held back
    to share a link needs a deadline.

    Met: wherever output is flushed only when a buffer is full.
    """

    @override
    def next_link(self) -> Link | None:
        link = super().next_link()
        # Here two client requests (updates) fill a batch. A single one is held back, with no timer.
        if isinstance(link, Updates) and len(self.queue) == 1:
            return None
        return link


@liveness_bug(
    "window-full-of-bids",
    master=True,
    # *variety* seeds the run's conditions. With 144, latency is high, and the master still cannot
    # receive after the other faults end. It then fills its pipeline window with bids for a lease,
    # provided that it has expired keys to remove, as in the Lua workload "scripts".
    plan=redis_clients_plan("scripts", extra=("pipelining",), seconds=0.5, rate=100.0, variety=144),
)
class BidsAgainAndAgain(MasterLease):
    """
    Bids again when its last bid expires.

    Mistake: an expired bid is of no use to the master, but the others can still choose it. A master
    that no longer hears them fills its window with bids, and they wait out a lease for each.

    Rule: a failed holder may delay the others for one term of its lease, and no longer (Gray and
    Cheriton, Leases, 1989, 2).

    Met: in this project's release 0.6.0; and wherever a leader that can send but not receive keeps
    its followers from electing another.
    """

    @override
    def _has_bid_in_flight(self) -> bool:
        """Leave out super(), which counts expired bids too."""
        # self.bid, the proposal for a lease, is None once it has expired, even if still in flight.
        return self.bid in self.links_in_flight()
