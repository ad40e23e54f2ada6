"""Tests the simulator's audit: extra checks that report a wrong state before it does harm."""

from dataclasses import replace

import pytest
from tests.simulation.test_scripted_bugs import deliver

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import DecidedLink, Nothing, Snapshot
from multipaxos.chain.messages import CatchUp, ChainMessage, Decided, Envelope
from multipaxos.chain.settings import Settings
from multipaxos.composition import strategy_names
from multipaxos.instruments.bugs import compose_with
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.assembly import CLUSTER, FOUNDED_CHAIN
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.maps import Map
from multipaxos.speed.parts import SnapshotPart


def start_manual_cluster(uids: str, bug: str | None, *, audited: bool) -> SimulatedCluster:
    """Return a cluster with *bug* in which messages and elections wait for the test."""
    replica_class = compose_with(strategy_names(master=True), bug)
    cluster = SimulatedCluster(
        uids,
        founded=True,
        manual=True,
        replica_class=replica_class,
        audited=audited,
        settings=Settings(election_seconds_max=1e6),
    )
    cluster.start()
    cluster.manual.held.clear()  # Drop the messages in flight.
    return cluster


def count_a_late_vote(bug: str | None, *, audited: bool) -> None:
    """Let A adopt a competing value before a late vote for its first value arrives."""
    cluster = start_manual_cluster("ABCDE", bug, audited=audited)
    cluster.submit("A", ("SET", "x"))
    deliver(cluster, "A->B Prepare", "A->C Prepare", "B->A Promise", "C->A Promise", "A->B Accept")
    cluster.submit("E", ("SET", "y"))
    deliver(cluster, "E->C Prepare", "E->D Prepare", "C->E Promise", "D->E Promise", "E->A Accept")
    deliver(cluster, "A->C Accept", "C->A Nack")
    cluster.hurry("A", Timer.RETRANSMIT)
    deliver(cluster, "B->A Accepted")


def test_a_miscounted_vote_is_caught_without_a_quorum() -> None:
    """Invariant I2: each proposal number has only one value."""
    with pytest.raises(InvariantViolation, match=r'I2 .*A counts B.* for "y", but .* for "x"'):
        count_a_late_vote("late-vote-misread", audited=True)

    count_a_late_vote("late-vote-misread", audited=False)
    count_a_late_vote(None, audited=True)


def elect_slowly(bug: str | None, *, audited: bool) -> None:
    """Elect A with a promise that takes 200 ms, and tell B of the result."""
    cluster = start_manual_cluster("ABC", bug, audited=audited)
    cluster.hurry("A", Timer.ELECTION)
    deliver(cluster, "A->B Prepare")
    cluster.run_for(0.2)
    deliver(cluster, "B->A Promise", "A->B Accept", "B->A Accepted")
    cluster.hurry("A", Timer.TELL)
    deliver(cluster, "A->B Sync")


def test_an_audit_catches_a_follower_that_ends_the_masters_lease_early() -> None:
    """Invariant I10: a follower's lease timer ends no earlier than the master's."""
    with pytest.raises(InvariantViolation, match=r"I10 .*A trusts .*, but B respects it for only"):
        elect_slowly("lease-respected-early", audited=True)

    elect_slowly("lease-respected-early", audited=False)
    elect_slowly(None, audited=True)


def test_an_audit_catches_a_wrong_state_transfer_when_it_is_sent() -> None:
    """The invariants are agreement (I1), resolved means chosen (I7), and applied once (I9)."""
    cluster = SimulatedCluster(founded=True, machine=Dictionary(), audited=True)
    cluster.start()
    cluster.submit("A", ("MSET", "a", "1", "b", "2"))
    cluster.run_for(1)
    replica = cluster.servers["A"].replica
    founding, snapshot, instance = replica.founding, replica.snapshot, replica.instance
    assert founding is not None
    partial_snapshot = Snapshot(value=snapshot.value.delete("b"))
    # A chunk of the snapshot at link `instance`.
    chunk = SnapshotPart(
        founding=founding, at=instance, number=1, is_last=False, snapshot=partial_snapshot
    )

    def send(message: ChainMessage) -> None:
        envelope = Envelope(
            cluster=CLUSTER,
            chain_id=FOUNDED_CHAIN,  # The id of the simulated cluster's chain.
            instance=instance,
            sender="A",
            receiver="B",
            message=message,
        )
        cluster.send(envelope)

    send(chunk)
    send(CatchUp(founding=founding, snapshot=snapshot))
    for name, message in (
        ("I9", replace(chunk, snapshot=Snapshot(value=Map(a="2")))),
        ("I9", replace(chunk, at=1)),
        ("I7", replace(chunk, at=instance + 1)),
        ("I9", CatchUp(founding=founding, snapshot=replace(snapshot, sessions={}))),
        # A no-op in place of the link that was really chosen.
        ("I1", Decided(links=(DecidedLink(number=1, link=Nothing()),))),
    ):
        with pytest.raises(InvariantViolation, match=f"^{name} "):
            send(message)
