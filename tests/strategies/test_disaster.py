"""The way back when a majority is gone for good: the best survivor goes on alone."""

import pytest

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

NOW = 1_800_000_000_000_000


def ask(cluster: SimulatedCluster, uid: str, *command: str) -> Outcome | None:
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
    assert ask(cluster, "A", "SET", "x") == Chosen(link=1, result=True)
    cluster.crash("B")
    cluster.crash("C")
    cluster.crash("A")
    cluster.start("A")
    assert ask(cluster, "A", "SET", "y") is None
    go_on_alone(cluster, "A")
    return cluster


def go_on_alone(cluster: SimulatedCluster, uid: str, now_microseconds: int = NOW) -> None:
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

    assert ask(survived, "A", "GET") == Chosen(link=NOW + 1, result="y")
    survived.crash("A")
    survived.start("A")
    assert ask(survived, "A", "GET") == Chosen(link=NOW + 2, result="y")


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.uncounted
def test_the_survivor_recovers_in_the_middle_of_a_round(seed: int) -> None:
    """It was, or was not, master, and asks others in vain when it is told that they are gone."""
    cluster = SimulatedCluster("ABC", strategies=strategy_names(master=True), seed=seed)
    cluster.start()
    cluster.run_for(10)
    assert isinstance(ask(cluster, "A", "SET", "x"), Chosen)
    cluster.crash("B")
    cluster.crash("C")
    cluster.run_for(5)

    go_on_alone(cluster, "A")

    outcome = ask(cluster, "A", "GET")
    assert isinstance(outcome, Chosen)
    assert outcome.result == "x"


def test_a_server_of_the_old_chain_halts_and_says_how_to_rejoin(survived: SimulatedCluster) -> None:
    """Two of them could decide by themselves, and there would be two chains."""
    survived.start("B")
    survived.run_for(5)

    said = survived.servers["B"].halted
    assert said is not None
    assert said.startswith("Server A continues alone")
    assert "move its state file to a safe place" in said
    assert "multipaxos members add B" in said


def test_members_wrongly_declared_lost_keep_their_chain() -> None:
    """A was cut off and told that it is alone; B and C, which decide links, do not stop for it."""
    cluster = SimulatedCluster("ABC")
    cluster.start()
    cluster.run_for(10)
    go_on_alone(cluster, "A")

    cluster.run_for(30)
    cluster.crash("C")
    cluster.start("C")
    cluster.run_for(30)

    assert isinstance(ask(cluster, "B", "SET", "x"), Chosen)
    assert [cluster.servers[uid].halted for uid in "ABC"] == [None] * 3


def test_other_survivors_stop_and_newcomers_find_the_new_chain() -> None:
    """Of five, A and C are left. A goes on; C must not lead newcomers to a chain that is over."""
    cluster = SimulatedCluster("ABCDE")
    cluster.start()
    cluster.run_for(10)
    for uid in "BDE":
        cluster.crash(uid)
    go_on_alone(cluster, "A")
    cluster.run_for(2)

    cluster.servers["B"].disk.wipe()
    cluster.start("B")
    cluster.run_for(30)

    assert (cluster.servers["C"].halted or "").startswith("Server A continues alone")
    assert cluster.servers["B"].replica.chain_id == cluster.servers["A"].replica.chain_id


def test_a_removed_server_does_not_give_newcomers_its_stale_chain() -> None:
    """It would keep to an old chain whoever asks it first, after a disaster that it missed."""
    cluster = SimulatedCluster("ABC")
    cluster.start()
    cluster.run_for(10)
    removed = ask(cluster, "A", "MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C")
    assert isinstance(removed, Chosen)
    cluster.crash("A")
    cluster.crash("B")
    cluster.servers["B"].disk.wipe()

    cluster.start("B")
    cluster.run_for(10)

    assert cluster.servers["B"].replica.chain_id == ""


def test_server_that_was_alone_tells_newcomers_where_it_is() -> None:
    """It had nobody to tell before; a newcomer that missed links hears of it all the same."""
    cluster = SimulatedCluster("AB", founders="A")
    cluster.start("A")
    cluster.run_for(5)
    since = cluster.servers["A"].replica.snapshot.charter
    assert since is not None

    added = ask(cluster, "A", "MULTIPAXOS", "MEMBERS", "ADD", str(since.since), "B", "b:1", "b:2")
    cluster.start("B")
    cluster.run_for(20)

    assert isinstance(added, Chosen)
    assert added.result is True
    charter = cluster.servers["A"].replica.snapshot.charter
    assert charter is not None
    assert charter.voters == ("A", "B")
    assert cluster.servers["A"].replica.instance == cluster.servers["B"].replica.instance


def test_old_server_stops_after_two_recoveries(survived: SimulatedCluster) -> None:
    """The newest chain does not name B's as its predecessor, but they have the same origin."""
    go_on_alone(survived, "A", NOW + 10**6)

    survived.start("B")
    survived.run_for(5)

    assert (survived.servers["B"].halted or "").startswith("Server A continues alone")
