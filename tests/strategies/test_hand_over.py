"""Leadership transfer (hand-over) causes no outage, and never leaves two masters."""

from dataclasses import replace

import pytest
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    cluster_with_master,
    other_uids,
    result_of,
    trace_events,
)

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope, IAmAt
from multipaxos.chain.settings import Settings
from multipaxos.composition import NON_TEXTBOOK_GROUP, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.machines.charter import MULTIPAXOS

FEW_ROUND_TRIPS_SECONDS = 0.15
"""A few simulated round trips: far less than a lease, or the wait for a retransmission."""


def becomes_master(cluster: SimulatedCluster, uid: PeerID) -> bool:
    """Return whether *uid* holds the lease within a few round trips."""
    return cluster.run_until(
        lambda: cluster.trusting() == [uid], limit_seconds=FEW_ROUND_TRIPS_SECONDS
    )


@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(4))
def test_the_successor_is_master_within_a_few_round_trips(seed: int) -> None:
    cluster, master = cluster_with_master(seed)
    successor = other_uids(cluster, master)[seed % 2]

    cluster.hand_over(master, successor)

    assert becomes_master(cluster, successor)
    cluster.run_for(5.0)
    assert cluster.trusting() == [successor]
    assert not cluster.servers[master].replica.is_handing_over


@pytest.mark.slow
@pytest.mark.no_coverage
def test_no_request_waits_for_a_timer_during_a_hand_over() -> None:
    """Each server gets more requests than it can forward in one message."""
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    successor, _ = other_uids(cluster, master)
    cluster.hand_over(master, successor)
    assert cluster.run_until(lambda: not cluster.trusting(), limit_seconds=FEW_ROUND_TRIPS_SECONDS)

    calls = [
        cluster.submit(uid, ("SET", "x") if count % 4 else ("GET",))
        for count in range(200)
        for uid in cluster.uids
    ]
    cluster.run_for(2 * FEW_ROUND_TRIPS_SECONDS)

    assert all(call.answered for call in calls)


def test_a_master_that_is_cut_off_in_a_hand_over_answers_no_read() -> None:
    """The old master cannot know whether its successor has already taken over."""
    cluster, master = cluster_with_master()
    successor, third = other_uids(cluster, master)
    cluster.hand_over(master, successor)
    assert cluster.run_until(lambda: not cluster.trusting(), limit_seconds=FEW_ROUND_TRIPS_SECONDS)

    cluster.partition([master], [successor, third])
    read = cluster.submit(master, ("GET",))
    write = cluster.submit(third, ("SET", "new"))
    assert cluster.run_until(lambda: write.answered, limit_seconds=10.0)
    assert not read.answered
    cluster.heal()

    assert cluster.run_until(lambda: read.answered, limit_seconds=15.0)
    assert result_of(read) == "new"


def test_a_successor_that_is_down_changes_nothing() -> None:
    cluster, master = cluster_with_master()
    successor, _ = other_uids(cluster, master)
    cluster.crash(successor)

    cluster.hand_over(master, successor)
    cluster.run_for(0.6)

    assert not cluster.servers[master].replica.is_handing_over
    assert not trace_events(cluster, "lease ended")


def test_a_lost_hand_over_message_is_retransmitted() -> None:
    cluster, master = cluster_with_master()
    successor, _ = other_uids(cluster, master)
    cluster.block(master, successor)
    cluster.hand_over(master, successor)
    cluster.run_for(0.09)

    cluster.heal()
    cluster.run_for(0.05)

    assert becomes_master(cluster, successor)


@pytest.mark.parametrize("fault", ["behind", "lost its disk", "on another chain"])
def test_a_server_that_could_not_serve_does_not_become_the_successor(fault: str) -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(2.0)
    successor, _ = other_uids(cluster, master)
    replica = cluster.servers[master].replica
    birth = cluster.servers[successor].replica.birth
    answer = IAmAt(
        asked_in=replica.birth,  # The incarnation that sent the probe.
        birth="another" if fault == "lost its disk" else birth,
        newborn=False,  # The sender has a state.
        may_have_voted_on=0,
        founders=(),  # The initial members.
        founding=None,
    )
    envelope = Envelope(
        cluster=replica.membership.cluster,
        chain_id="" if fault == "on another chain" else replica.chain_id,
        instance=replica.instance - 2 * (fault == "behind"),
        sender=successor,
        receiver=master,
        message=answer,
    )
    replica.hand_over(successor)

    replica.receive(envelope)
    assert replica.lease is not None
    valid_answer = replace(answer, birth=birth)
    replica.receive(
        replace(
            envelope, chain_id=replica.chain_id, instance=replica.instance, message=valid_answer
        )
    )
    assert replica.lease is None


def test_a_change_of_members_ends_the_search_for_a_successor() -> None:
    """The successor may be the server that was removed."""
    cluster, master = cluster_with_master()
    successor, _ = other_uids(cluster, master)
    cluster.crash(successor)
    cluster.hand_over(master, successor)

    # The "0" is the version of the membership that this change expects.
    removal = cluster.submit(master, (MULTIPAXOS, "MEMBERS", "REMOVE", "0", successor))

    assert cluster.run_until(lambda: removal.answered, limit_seconds=FEW_ROUND_TRIPS_SECONDS)
    assert not cluster.servers[master].replica.is_handing_over


def test_only_the_master_hands_over() -> None:
    cluster, master = cluster_with_master()
    follower, third = other_uids(cluster, master)

    cluster.hand_over(follower, third)
    cluster.prepare_to_stop(follower)

    assert cluster.servers[follower].replica.is_ready_to_stop
    assert not becomes_master(cluster, third)


@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(4))
def test_a_master_that_stops_leaves_an_elected_successor(seed: int) -> None:
    cluster, master = cluster_with_master(seed, "ABCDE")
    cluster.crash(other_uids(cluster, master)[0])
    replica = cluster.servers[master].replica

    cluster.prepare_to_stop(master)
    assert cluster.run_until(
        lambda: replica.is_ready_to_stop, limit_seconds=FEW_ROUND_TRIPS_SECONDS
    )
    cluster.stop(master)

    write = cluster.submit(other_uids(cluster, master)[1], ("SET", "x"))
    assert cluster.run_until(lambda: write.answered, limit_seconds=FEW_ROUND_TRIPS_SECONDS)


@pytest.mark.no_coverage
@pytest.mark.parametrize("elects", [True, False], ids=["with masters", "without"])
def test_a_textbook_server_can_be_the_successor(*, elects: bool) -> None:
    """A successor without elections proposes for the other servers until they elect a master."""
    textbook_class = compose(strategy_names(master=elects, without=[NON_TEXTBOOK_GROUP]))
    cluster = SimulatedCluster(
        ("A", "B", "C"),
        seed=0,
        strategies=STRATEGIES_WITH_MASTER,
        founded=True,
        equipment={"C": ReplicaSpec(textbook_class, Settings())},
    )
    cluster.start("A", "B")
    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=5.0)
    (master,) = cluster.trusting()
    cluster.start("C")
    cluster.run_for(0.2)

    cluster.hand_over(master, "C")
    assert cluster.run_until(lambda: not cluster.trusting(), limit_seconds=FEW_ROUND_TRIPS_SECONDS)
    write = cluster.submit(master, ("SET", "x"))

    assert cluster.run_until(lambda: write.answered, limit_seconds=FEW_ROUND_TRIPS_SECONDS)
    cluster.run_for(2.0)
    assert (cluster.trusting() == ["C"]) == elects
    assert cluster.trusting()


def test_a_master_that_is_deposed_in_a_hand_over_forgets_its_successor() -> None:
    """Only the master knows that no lease is active, so a follower must not appoint a master."""
    cluster, master = cluster_with_master()
    successor, third = other_uids(cluster, master)
    replica = cluster.servers[master].replica
    # The successor answers, but the link that would name it waits behind a write that is stuck.
    cluster.block(master, third)
    cluster.hand_over(master, successor)
    assert cluster.run_until(
        lambda: any(type(envelope.message) is IAmAt for envelope in cluster.network.under_way()),
        limit_seconds=FEW_ROUND_TRIPS_SECONDS,
    )
    cluster.block(master, successor)
    cluster.submit(master, ("SET", "x"))
    cluster.run_for(0.01)
    cluster.partition([master], [successor, third])
    assert cluster.run_until(lambda: cluster.trusting() not in ([], [master]), limit_seconds=5.0)
    assert replica.is_handing_over

    cluster.heal()

    assert cluster.run_until(lambda: replica.master != master, limit_seconds=5.0)
    assert not replica.is_handing_over
