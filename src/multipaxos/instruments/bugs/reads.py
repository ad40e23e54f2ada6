"""Reads that are wrong on purpose: they return stale values."""

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import LocalRead
from multipaxos.chain.links import Chosen, Update
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import SPEED_STRATEGIES, bug
from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.machines.state_machine import Command, apply_safely


@bug(
    "no-second-look",
    master=True,
    # Under this fault profile, masters read by their lease, and are paused.
    plan={"focus": "reads", "founded": True, "seconds": 2.0, "rate": 120.0, "clients": 8},
    bounds={
        "servers": 3,
        "proposers": 1,
        "writes": 1,
        "reads": 1,
        "firings": 0,
        "elected": 1,
        "lease_reads": 1,
    },
    unexplored=(*SPEED_STRATEGIES, "forwarding"),
    shortest={LINEARIZABLE: (8, 8_254)},
)
class ReadsWithoutSecondLook(BaseReplicatedValue):
    """
    Reads without checking the clock again.

    Mistake: the lease is checked, then the value is read and sent. Between the two the process may
    pause: garbage collection, a VM migration, a closed laptop. By the time it resumes, another
    master has written.

    Rule: the value is good if the lease still runs after it was read (Gray and Cheriton, Leases,
    1989, section 2: a holder that is late must find out before it uses what it has).

    Met: everywhere; "check, then act" is the natural way to write it, and tests never pause at that
    line.
    """

    @override
    def read_locally(self, read: LocalRead) -> None:
        """Answer *read* at once; super() would have the lease checked against the clock first."""
        self.release_read(read)


@bug(
    "read-past-a-link",
    master=True,
    # With "brevity" (a distinguished learner), the proposer nearly always learns a decision first.
    plan={"faults": "rough", "rate": 30.0, "without": ("brevity",)},
    bounds={"writes": 1, "reads": 1, "firings": 0, "elected": 1},
    unexplored=SPEED_STRATEGIES,
    shortest={LINEARIZABLE: (6, 892)},
)
class ReadsPastTheLinkInFlight(BaseReplicatedValue):
    """
    Reads while a link is in flight.

    Mistake: the master's lease runs, so it answers what it has. But its own newest proposal may be
    chosen already, and another server may have learned that first and told its client. A read that
    comes after that returns the older value.

    Rule: a read returns the newest value that was known to be chosen anywhere when it was asked for
    (Herlihy and Wing, Linearizability, 1990, section 2).

    Met: where "the leader has the newest state" is taken literally: it has the newest proposal, and
    learns of the choice one message later than some others.
    """

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        """Read at once; super() would wait for the link in flight."""
        if self.lease is None or not self.machine.is_read(update.command):
            super().take_update(update, origin=origin)
            return
        _, result = apply_safely(self.machine, self.snapshot.value, update.command)
        outcome = Chosen(link=self.instance - 1, result=result)
        self.read_locally(
            LocalRead(update=update, origin=origin, outcome=outcome, lease=self.lease)
        )


@bug(
    "read-from-anybody",
    plan={"faults": "rough", "rate": 4.0},
    bounds={"writes": 1, "reads": 1},
    shortest={LINEARIZABLE: (6, 29)},
)
class ReadsFromAnybody(BaseReplicatedValue):
    """
    Reads from its own state, master or not.

    Mistake: every server has the value, so any may be asked. One that is cut off, or only a little
    behind, returns a value that has since been overwritten.

    Rule: a read goes through the chain like an update, or to a master whose lease runs (Herlihy and
    Wing, Linearizability, 1990; Paxos Made Live, Chandra et al., 2007, 5.2).

    Met: as "read from the nearest replica", on by default in several stores; the weaker guarantee
    often goes unmentioned.
    """

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        """Answer a read at once, without super()'s queue."""
        # A memoryless server has no state yet.
        if self.memoryless or not self.machine.is_read(update.command):
            super().take_update(update, origin=origin)
            return
        _, result = apply_safely(self.machine, self.snapshot.value, update.command)
        self.answer(update.request_id, Chosen(link=self.instance - 1, result=result))


@bug(
    "read-before-applied",
    master=True,
    plan={"focus": "applying", "founded": True, "seconds": 4.0, "rate": 30.0, "clients": 5},
    bounds={"writes": 1, "reads": 1, "firings": 0, "elected": 1, "slow": 1},
    unexplored=SPEED_STRATEGIES,
    shortest={LINEARIZABLE: (7, 1_917)},
)
class ReadsBeforeApplying(BaseReplicatedValue):
    """
    Reads without waiting for a long link.

    Mistake: the master's lease runs, so it reads its state while it applies a link in the
    background. A quicker server may have told a client of that link already.

    Rule: a read waits until the state machine has applied all that was chosen before it (Ongaro,
    Consensus, 2014, section 6.4).

    Met: where a state machine runs in a thread of its own, behind the log.
    """

    @override
    def last_link_ahead_of(self, read: Command) -> int:
        """Wait for nothing while a link is being applied."""
        # A read waits for the link that this method returns. The previous link is applied already.
        if self.is_applying:
            return self.instance - 1
        return super().last_link_ahead_of(read)
