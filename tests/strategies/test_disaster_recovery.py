"""
Disaster recovery after the loss of a majority, like etcd's ``--force-new-cluster``.

Servers of the old chain must halt when they learn of the successor.
"""

from dataclasses import replace

import pytest
from tests.chain.support import LINK_0_WITHOUT_SETTINGS, ManualReplica, stored_state

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen, Outcome
from multipaxos.chain.messages import IAmAt, OtherChain
from multipaxos.chain.settings import Settings
from multipaxos.composition import NON_TEXTBOOK_GROUP, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import ReplicaSpec

NOW_MICROSECONDS = 1_800_000_000_000_000
OBSOLETE_CHAIN_MESSAGE = "was given up: an operator has recovered or restored"


def execute(cluster: SimulatedCluster, uid: str, *command: str) -> Outcome | None:
    """Submit *command* at *uid*, and return its outcome after ten seconds."""
    call = cluster.submit(uid, command)
    cluster.run_for(10)
    return call.outcome


@pytest.fixture
def recovered() -> SimulatedCluster:
    """Return a cluster in which B and C are down, and A has restarted and forced a new cluster."""
    cluster = SimulatedCluster("ABC")
    cluster.start()
    cluster.run_for(10)
    assert execute(cluster, "A", "SET", "x") == Chosen(link=1, result=True)
    cluster.crash("B")
    cluster.crash("C")
    cluster.crash("A")
    cluster.start("A")
    assert execute(cluster, "A", "SET", "y") is None
    force_new_cluster(cluster, "A")
    return cluster


def force_new_cluster(
    cluster: SimulatedCluster, uid: str, now_microseconds: int = NOW_MICROSECONDS
) -> None:
    """Make *uid* the sole member of a new chain."""
    # Recovery deliberately violates the invariants of a single chain.
    cluster.invariants.on_violation = lambda _: None
    driver = cluster.servers[uid].driver
    assert driver is not None
    driver.replica.wall_microseconds = lambda: now_microseconds
    driver.run(driver.replica.go_on_alone)


def test_the_survivor_keeps_all_its_data(recovered: SimulatedCluster) -> None:
    recovered.run_for(1)

    # After each start, one link records the time of the stop.
    assert execute(recovered, "A", "GET") == Chosen(link=NOW_MICROSECONDS + 3, result="y")
    recovered.crash("A")
    recovered.start("A")
    assert execute(recovered, "A", "GET") == Chosen(link=NOW_MICROSECONDS + 5, result="y")


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.no_coverage
def test_the_survivor_recovers_in_the_middle_of_a_round(seed: int) -> None:
    cluster = SimulatedCluster("ABC", strategies=strategy_names(master=True), seed=seed)
    cluster.start()
    cluster.run_for(10)
    assert isinstance(execute(cluster, "A", "SET", "x"), Chosen)
    cluster.crash("B")
    cluster.crash("C")
    cluster.run_for(5)

    force_new_cluster(cluster, "A")

    outcome = execute(cluster, "A", "GET")
    assert isinstance(outcome, Chosen)
    assert outcome.result == "x"


def test_a_server_of_the_old_chain_halts_and_says_how_to_rejoin(
    recovered: SimulatedCluster,
) -> None:
    """Two old servers would form a quorum, and there would be two active chains."""
    recovered.start("B")
    recovered.run_for(5)

    halt_reason = recovered.servers["B"].halted
    assert halt_reason is not None
    assert f"as chain {recovered.servers['A'].replica.chain_id}" in halt_reason
    assert "move its state file to a safe place" in halt_reason
    assert "multipaxos members add B" in halt_reason


@pytest.mark.parametrize("without", [(), (NON_TEXTBOOK_GROUP,)], ids=["usual", "plain"])
def test_a_majority_that_returns_halts_and_keeps_its_state(without: tuple[str, ...]) -> None:
    """The old majority could decide links, and the writes that it acknowledged would be lost."""
    other_replica_class = compose(strategy_names(master=False, without=without))
    replica_specs = dict.fromkeys("BC", ReplicaSpec(other_replica_class, Settings()))
    cluster = SimulatedCluster("ABC", founded=True, equipment=replica_specs)
    cluster.start()
    assert isinstance(execute(cluster, "B", "SET", "x"), Chosen)
    for uid in "BC":
        cluster.crash(uid)
    states = [cluster.servers[uid].disk.state for uid in "BC"]
    force_new_cluster(cluster, "A")

    cluster.start("B", "C")
    cluster.run_for(1)

    assert all(OBSOLETE_CHAIN_MESSAGE in (cluster.servers[uid].halted or "") for uid in "BC")
    assert [cluster.servers[uid].disk.state for uid in "BC"] == states


def test_members_wrongly_declared_lost_halt_when_the_network_heals() -> None:
    cluster = SimulatedCluster("ABC", founded=True)
    cluster.start()
    cluster.partition("A", "BC")
    force_new_cluster(cluster, "A")
    assert isinstance(execute(cluster, "B", "SET", "x"), Chosen)

    cluster.heal()
    execute(cluster, "B", "SET", "y")

    assert [cluster.servers[uid].up for uid in "ABC"] == [True, False, False]


@pytest.mark.parametrize("peer_chain_id", ["earlier", "copy-0123456789.a"])
def test_a_chain_is_not_superseded_by_its_predecessor_or_by_a_copy(peer_chain_id: str) -> None:
    """A quorum may have been restarted from old disks, or from a backup to rehearse a restore."""
    founding = replace(LINK_0_WITHOUT_SETTINGS, succeeds="earlier")
    server = ManualReplica(
        compose(strategy_names(master=False)), state=stored_state(founding=founding, instance=9)
    )
    position_report = IAmAt(
        asked_in=server.replica.birth,  # Echoes the requester's incarnation id.
        birth="old",
        newborn=False,  # The sender already has a chain.
        may_have_voted_on=3,
        founders=(),
        founding=replace(LINK_0_WITHOUT_SETTINGS, chain_id=peer_chain_id),
    )
    server.receive(OtherChain(), chain_id=peer_chain_id)
    for uid in "BC":
        server.receive(position_report, sender=uid, chain_id=peer_chain_id)

    # This timer ends the wait for the peers to report their chains.
    assert server.timeout(Timer.DOUBT).halt is None


def test_other_survivors_stop_and_new_servers_find_the_new_chain() -> None:
    cluster = SimulatedCluster("ABCDE")
    cluster.start()
    cluster.run_for(10)
    for uid in "BDE":
        cluster.crash(uid)
    force_new_cluster(cluster, "A")
    cluster.run_for(2)

    cluster.servers["B"].disk.wipe()
    cluster.start("B")
    membership_version = str(NOW_MICROSECONDS - 1)
    execute(cluster, "A", "MULTIPAXOS", "MEMBERS", "ADD", membership_version, "B", "b:1", "b:2")

    assert OBSOLETE_CHAIN_MESSAGE in (cluster.servers["C"].halted or "")
    assert cluster.servers["B"].replica.chain_id == cluster.servers["A"].replica.chain_id


def test_a_removed_server_does_not_give_new_servers_its_stale_chain() -> None:
    """A removed server may have missed a recovery, and would lead new servers to the old chain."""
    cluster = SimulatedCluster("ABC")
    cluster.start()
    cluster.run_for(10)
    removed = execute(cluster, "A", "MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C")
    assert isinstance(removed, Chosen)
    cluster.crash("A")
    cluster.crash("B")
    cluster.servers["B"].disk.wipe()

    cluster.start("B")
    cluster.run_for(10)

    assert cluster.servers["B"].replica.chain_id == ""


def test_a_server_added_to_a_single_server_cluster_catches_up() -> None:
    cluster = SimulatedCluster("AB", founders="A")
    cluster.start("A")
    cluster.run_for(5)
    old_config = cluster.servers["A"].replica.snapshot.charter
    assert old_config is not None

    version = str(old_config.since)
    added = execute(cluster, "A", "MULTIPAXOS", "MEMBERS", "ADD", version, "B", "b:1", "b:2")
    cluster.start("B")
    cluster.run_for(20)

    assert isinstance(added, Chosen)
    assert added.result is True
    config = cluster.servers["A"].replica.snapshot.charter
    assert config is not None
    assert config.voters == ("A", "B")
    assert cluster.servers["A"].replica.instance == cluster.servers["B"].replica.instance


def test_old_server_stops_after_two_recoveries(recovered: SimulatedCluster) -> None:
    """The newest chain does not name B's as its predecessor, but they have the same origin."""
    force_new_cluster(recovered, "A", NOW_MICROSECONDS + 10**6)

    recovered.start("B")
    recovered.run_for(5)

    assert OBSOLETE_CHAIN_MESSAGE in (recovered.servers["B"].halted or "")


def test_the_earlier_of_two_recoveries_halts(recovered: SimulatedCluster) -> None:
    """Each server is its chain's only member, and knows the other only from its configuration."""
    recovered.crash("A")
    recovered.start("B")
    force_new_cluster(recovered, "B", NOW_MICROSECONDS + 10**6)
    recovered.run_for(5)

    recovered.start("A")
    recovered.run_for(5)

    assert OBSOLETE_CHAIN_MESSAGE in (recovered.servers["A"].halted or "")
    assert isinstance(execute(recovered, "B", "SET", "z"), Chosen)
