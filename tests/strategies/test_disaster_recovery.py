"""The way back when a majority is gone for good: the best survivor goes on alone."""

from dataclasses import replace

import pytest
from tests.chain.support import LEGACY_LINK_0, ManualReplica, stored_state

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen, Outcome
from multipaxos.chain.messages import IAmAt, OtherChain
from multipaxos.chain.settings import Settings
from multipaxos.composition import SHORTCUTS, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import ReplicaSpec

NOW_MICROSECONDS = 1_800_000_000_000_000
OBSOLETE_CHAIN_MESSAGE = "was given up: an operator has recovered or restored"


def execute(cluster: SimulatedCluster, uid: str, *command: str) -> Outcome | None:
    """Ask *uid*, and give it ten seconds."""
    call = cluster.submit(uid, command)
    cluster.run_for(10)
    return call.outcome


@pytest.fixture
def survived() -> SimulatedCluster:
    """Return a cluster of which A alone is left; it was started again, and then went on alone."""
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
    """Tell *uid* that the others are gone."""
    # What comes now breaks the invariants of one chain on purpose.
    cluster.invariants.on_violation = lambda _: None
    driver = cluster.servers[uid].driver
    assert driver is not None
    driver.replica.wall_microseconds = now_microseconds
    driver.run(driver.replica.go_on_alone)


def test_the_survivor_keeps_all_its_data(survived: SimulatedCluster) -> None:
    """What it had accepted stays, link numbers jump forward, and it survives its own restart."""
    survived.run_for(1)

    assert execute(survived, "A", "GET") == Chosen(link=NOW_MICROSECONDS + 1, result="y")
    survived.crash("A")
    survived.start("A")
    assert execute(survived, "A", "GET") == Chosen(link=NOW_MICROSECONDS + 2, result="y")


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.uncounted
def test_the_survivor_recovers_in_the_middle_of_a_round(seed: int) -> None:
    """It was, or was not, master, and asks others in vain when it is told that they are gone."""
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


def test_a_server_of_the_old_chain_halts_and_says_how_to_rejoin(survived: SimulatedCluster) -> None:
    """Two of them could decide by themselves, and there would be two chains."""
    survived.start("B")
    survived.run_for(5)

    halt_reason = survived.servers["B"].halted
    assert halt_reason is not None
    assert f"as chain {survived.servers['A'].replica.chain_id}" in halt_reason
    assert "move its state file to a safe place" in halt_reason
    assert "multipaxos members add B" in halt_reason


@pytest.mark.parametrize("without", [(), (SHORTCUTS,)], ids=["usual", "plain"])
def test_a_majority_that_returns_halts_and_keeps_its_state(without: tuple[str, ...]) -> None:
    """It could decide by itself, and whatever it acknowledged would be lost."""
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
    """A was cut off and told that it is alone, while B and C went on deciding links."""
    cluster = SimulatedCluster("ABC", founded=True)
    cluster.start()
    cluster.partition("A", "BC")
    force_new_cluster(cluster, "A")
    assert isinstance(execute(cluster, "B", "SET", "x"), Chosen)

    cluster.heal()
    execute(cluster, "B", "SET", "y")

    assert [cluster.servers[uid].up for uid in "ABC"] == [True, False, False]


@pytest.mark.parametrize("theirs", ["earlier", "copy-0123456789.a"])
def test_a_chain_is_not_superseded_by_its_predecessor_or_by_a_copy(theirs: str) -> None:
    """A quorum has got its old disks back, or is being used for a drill."""
    founding = replace(LEGACY_LINK_0, succeeds="earlier")
    server = ManualReplica(
        compose(strategy_names(master=False)), state=stored_state(founding=founding, instance=9)
    )
    position_report = IAmAt(
        asked_in=server.replica.birth,
        birth="old",
        newborn=False,
        may_have_voted_on=3,
        founders=(),
        founding=replace(LEGACY_LINK_0, chain_id=theirs),
    )
    server.receive(OtherChain(), chain_id=theirs)
    for uid in "BC":
        server.receive(position_report, sender=uid, chain_id=theirs)

    assert server.timeout(Timer.DOUBT).halt is None


def test_other_survivors_stop_and_new_servers_find_the_new_chain() -> None:
    """Of five, A and C are left. A goes on; C must not lead newcomers to a chain that is over."""
    cluster = SimulatedCluster("ABCDE")
    cluster.start()
    cluster.run_for(10)
    for uid in "BDE":
        cluster.crash(uid)
    force_new_cluster(cluster, "A")
    cluster.run_for(2)

    cluster.servers["B"].disk.wipe()
    cluster.start("B")
    execute(
        cluster, "A", "MULTIPAXOS", "MEMBERS", "ADD", str(NOW_MICROSECONDS - 1), "B", "b:1", "b:2"
    )

    assert OBSOLETE_CHAIN_MESSAGE in (cluster.servers["C"].halted or "")
    assert cluster.servers["B"].replica.chain_id == cluster.servers["A"].replica.chain_id


def test_a_removed_server_does_not_give_new_servers_its_stale_chain() -> None:
    """It would keep to an old chain whoever asks it first, after a disaster that it missed."""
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
    """It had nobody to tell before; a newcomer that missed links hears of it all the same."""
    cluster = SimulatedCluster("AB", founders="A")
    cluster.start("A")
    cluster.run_for(5)
    old_config = cluster.servers["A"].replica.snapshot.charter
    assert old_config is not None

    added = execute(
        cluster, "A", "MULTIPAXOS", "MEMBERS", "ADD", str(old_config.since), "B", "b:1", "b:2"
    )
    cluster.start("B")
    cluster.run_for(20)

    assert isinstance(added, Chosen)
    assert added.result is True
    config = cluster.servers["A"].replica.snapshot.charter
    assert config is not None
    assert config.voters == ("A", "B")
    assert cluster.servers["A"].replica.instance == cluster.servers["B"].replica.instance


def test_old_server_stops_after_two_recoveries(survived: SimulatedCluster) -> None:
    """The newest chain does not name B's as its predecessor, but they have the same origin."""
    force_new_cluster(survived, "A", NOW_MICROSECONDS + 10**6)

    survived.start("B")
    survived.run_for(5)

    assert OBSOLETE_CHAIN_MESSAGE in (survived.servers["B"].halted or "")


def test_the_earlier_of_two_recoveries_halts(survived: SimulatedCluster) -> None:
    """Each is its chain's only member, so only their configurations tell them of each other."""
    survived.crash("A")
    survived.start("B")
    force_new_cluster(survived, "B", NOW_MICROSECONDS + 10**6)
    survived.run_for(5)

    survived.start("A")
    survived.run_for(5)

    assert OBSOLETE_CHAIN_MESSAGE in (survived.servers["A"].halted or "")
    assert isinstance(execute(survived, "B", "SET", "z"), Chosen)
