"""A server that the chain does not list learns of that, and of nothing later."""

from dataclasses import replace

import pytest
from tests.chain.support import write
from tests.strategies.support import MASTER, PLAIN, master_of, messages, others, result_of, traced

from multipaxos.chain.links import Code, Refused, Unknown
from multipaxos.chain.messages import Forward
from multipaxos.composition import SHORTCUTS, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

TEXTBOOK = strategy_names(master=False, without=[SHORTCUTS])

of_all_kinds = pytest.mark.parametrize(
    "strategies", [TEXTBOOK, PLAIN, MASTER], ids=["plain", "usual", "master"]
)


def change(cluster: SimulatedCluster, *words: str, at: str = "A") -> None:
    """Change the members through the server *at*."""
    assert cluster.charter is not None
    verb, *arguments = words
    since = str(cluster.charter.since)
    call = cluster.submit(at, ("MULTIPAXOS", "MEMBERS", verb, since, *arguments))
    cluster.run_for(4)
    assert result_of(call) is True


def removed_while_down(strategies: tuple[str, ...]) -> SimulatedCluster:
    """Return a cluster that has removed C while it was down, and has written since."""
    cluster = SimulatedCluster("ABC", strategies=strategies, founded=True, audited=True)
    cluster.start()
    cluster.submit("A", ("SET", "before"))
    cluster.run_for(3)
    cluster.crash("C")
    change(cluster, "REMOVE", "C")
    cluster.submit("A", ("SET", "after"))
    cluster.run_for(1)
    return cluster


@of_all_kinds
@pytest.mark.parametrize("do_members_restart", [False, True])
def test_a_removed_server_learns_of_its_removal_and_nothing_later(
    strategies: tuple[str, ...], do_members_restart: bool
) -> None:
    """Members that no longer have the link of the removal just tell it."""
    cluster = removed_while_down(strategies)
    for uid in "AB" * do_members_restart:
        cluster.crash(uid)

    cluster.start()
    cluster.run_for(15)

    outcome = cluster.submit("C", ("GET",)).outcome
    assert cluster.servers["C"].replica.snapshot.value == "before"
    assert isinstance(outcome, Refused)
    assert outcome.code is Code.NOT_MEMBER


@of_all_kinds
@pytest.mark.parametrize("command", [("GET",), ("SET", "by a revoked user")])
def test_the_requests_of_a_removed_server_are_dropped(
    strategies: tuple[str, ...], command: tuple[str, ...]
) -> None:
    """It does not know of its removal yet. When it is told, its client is told too."""
    cluster = SimulatedCluster("ABC", strategies=strategies, founded=True, audited=True)
    cluster.start()
    cluster.run_for(3)
    removed, member, _ = others(cluster, *cluster.trusting()) + cluster.trusting()
    cluster.set_blocked((uid, removed) for uid in cluster.uids)
    change(cluster, "REMOVE", removed, at=member)

    call = cluster.submit(removed, command)
    cluster.run_for(3)
    cluster.heal()
    cluster.servers[removed].ask_where(member)
    cluster.run_for(3)

    assert isinstance(call.outcome, Unknown)
    assert cluster.servers[member].replica.snapshot.value is None


@pytest.mark.parametrize("command", [("GET",), ("SET", "by a revoked user")])
def test_the_master_drops_what_a_removed_server_forwards(command: tuple[str, ...]) -> None:
    """It was on its way during the removal. The fast path must not take it either."""
    cluster = SimulatedCluster("ABCD", strategies=MASTER, founded=True, audited=True)
    cluster.start()
    cluster.run_for(3)
    master = master_of(cluster)
    removed = cluster.servers[others(cluster, master)[0]]
    late = removed.replica.envelope_to(
        master, Forward(updates=(replace(write(""), command=command),))
    )
    change(cluster, "REMOVE", removed.uid, at=master)
    since = cluster.time.now

    cluster.send(late)
    cluster.run_for(1)

    assert cluster.servers[master].replica.snapshot.value is None
    assert not messages(cluster, server=master, since=since)["Answered"]


def test_a_server_can_ask_for_its_own_removal() -> None:
    """The members send it the links up to that one, so it can answer its client."""
    cluster = SimulatedCluster("ABC", strategies=MASTER, founded=True, audited=True)
    cluster.start()
    cluster.run_for(3)
    follower = others(cluster, master_of(cluster))[0]

    change(cluster, "REMOVE", follower, at=follower)

    assert follower not in cluster.servers[follower].replica.voters


@of_all_kinds
def test_a_removed_server_catches_up_when_it_is_added_again(strategies: tuple[str, ...]) -> None:
    """What it was told holds only for the links until then."""
    cluster = removed_while_down(strategies)
    for uid in "AB":
        cluster.crash(uid)
    cluster.start()
    cluster.run_for(3)

    change(cluster, "ADD", "C", "c:1", "c:2")
    cluster.run_for(12)
    read = cluster.submit("C", ("GET",))
    cluster.run_for(3)

    assert result_of(read) == "after"


def test_a_server_without_state_gets_no_data_before_it_is_added() -> None:
    """It may be a removed one whose disk was wiped."""
    cluster = removed_while_down(PLAIN)
    cluster.wipe("C")

    cluster.start("C")
    cluster.run_for(3)

    assert cluster.servers["C"].replica.founding is None
    assert "waits to be added" in traced(cluster, "waiting", server="C")[-1].fields["text"]
    change(cluster, "ADD", "C", "c:1", "c:2")
    assert cluster.servers["C"].replica.snapshot.value == "after"
