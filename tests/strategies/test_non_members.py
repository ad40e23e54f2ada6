"""A removed server learns of its removal, but gets no later data and cannot submit requests."""

from dataclasses import replace

import pytest
from tests.chain.support import write_update
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    STRATEGIES_WITHOUT_MASTER,
    master_of,
    message_counts,
    other_uids,
    result_of,
    trace_events,
)

from multipaxos.chain.links import Code, Refused, Unknown
from multipaxos.chain.messages import Forward, Sync
from multipaxos.composition import NON_TEXTBOOK_GROUP, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

TEXTBOOK = strategy_names(master=False, without=[NON_TEXTBOOK_GROUP])

for_all_strategy_sets = pytest.mark.parametrize(
    "strategies",
    [TEXTBOOK, STRATEGIES_WITHOUT_MASTER, STRATEGIES_WITH_MASTER],
    ids=["plain", "usual", "master"],
)


def change_members(cluster: SimulatedCluster, *subcommand: str, at: str = "A") -> None:
    """Change the members through the server *at*."""
    assert cluster.charter is not None
    verb, *arguments = subcommand
    membership_version = str(cluster.charter.since)
    call = cluster.submit(at, ("MULTIPAXOS", "MEMBERS", verb, membership_version, *arguments))
    cluster.run_for(4)
    assert result_of(call) is True


def cluster_with_c_removed_while_down(strategies: tuple[str, ...]) -> SimulatedCluster:
    """Return a cluster that has removed C while it was down, and has written since."""
    cluster = SimulatedCluster("ABC", strategies=strategies, founded=True, audited=True)
    cluster.start()
    cluster.submit("A", ("SET", "before"))
    cluster.run_for(3)
    cluster.crash("C")
    change_members(cluster, "REMOVE", "C")
    cluster.submit("A", ("SET", "after"))
    cluster.run_for(1)
    return cluster


@for_all_strategy_sets
@pytest.mark.parametrize("do_members_restart", [False, True])
def test_a_removed_server_learns_of_its_removal_and_nothing_later(
    strategies: tuple[str, ...], do_members_restart: bool
) -> None:
    """Restarted members no longer have the link of the removal, and send a notice instead."""
    cluster = cluster_with_c_removed_while_down(strategies)
    if do_members_restart:
        for uid in "AB":
            cluster.crash(uid)

    cluster.start()
    cluster.run_for(15)

    outcome = cluster.submit("C", ("GET",)).outcome
    assert cluster.servers["C"].replica.snapshot.value == "before"
    assert isinstance(outcome, Refused)
    assert outcome.code is Code.NOT_MEMBER


@for_all_strategy_sets
@pytest.mark.parametrize("command", [("GET",), ("SET", "by a revoked user")])
def test_the_requests_of_a_removed_server_are_dropped(
    strategies: tuple[str, ...], command: tuple[str, ...]
) -> None:
    cluster = SimulatedCluster("ABC", strategies=strategies, founded=True, audited=True)
    cluster.start()
    cluster.run_for(3)
    removed, member, _ = other_uids(cluster, *cluster.trusting()) + cluster.trusting()
    cluster.set_blocked((uid, removed) for uid in cluster.uids)
    change_members(cluster, "REMOVE", removed, at=member)

    call = cluster.submit(removed, command)
    cluster.run_for(3)
    cluster.heal()
    cluster.servers[removed].ask_where(member)
    cluster.run_for(3)

    assert isinstance(call.outcome, Unknown)
    assert cluster.servers[member].replica.snapshot.value is None


@pytest.mark.parametrize("command", [("GET",), ("SET", "by a revoked user")])
def test_the_master_drops_what_a_removed_server_forwards(command: tuple[str, ...]) -> None:
    """The message was in flight during the removal."""
    cluster = SimulatedCluster(
        "ABCD", strategies=STRATEGIES_WITH_MASTER, founded=True, audited=True
    )
    cluster.start()
    cluster.run_for(3)
    master = master_of(cluster)
    removed = cluster.servers[other_uids(cluster, master)[0]]
    late = removed.replica.envelope_to(
        master, Forward(updates=(replace(write_update(""), command=command),))
    )
    change_members(cluster, "REMOVE", removed.uid, at=master)
    since = cluster.time.now

    cluster.send(late)
    cluster.run_for(1)

    assert cluster.servers[master].replica.snapshot.value is None
    # "Answered" is the master's reply to a forwarded read.
    assert not message_counts(cluster, server=master, since=since)["Answered"]


def test_a_server_can_ask_for_its_own_removal() -> None:
    cluster = SimulatedCluster("ABC", strategies=STRATEGIES_WITH_MASTER, founded=True, audited=True)
    cluster.start()
    cluster.run_for(3)
    follower = other_uids(cluster, master_of(cluster))[0]

    change_members(cluster, "REMOVE", follower, at=follower)

    assert follower not in cluster.servers[follower].replica.voters


@for_all_strategy_sets
def test_a_removed_server_catches_up_when_it_is_added_again(strategies: tuple[str, ...]) -> None:
    cluster = cluster_with_c_removed_while_down(strategies)
    for uid in "AB":
        cluster.crash(uid)
    cluster.start()
    cluster.run_for(3)

    change_members(cluster, "ADD", "C", "c:1", "c:2")  # Its peer and client addresses.
    cluster.run_for(12)
    read = cluster.submit("C", ("GET",))
    cluster.run_for(3)

    assert result_of(read) == "after"


def test_a_server_without_state_gets_no_data_before_it_is_added() -> None:
    """The server may be a removed member whose disk was wiped."""
    cluster = cluster_with_c_removed_while_down(STRATEGIES_WITHOUT_MASTER)
    cluster.wipe("C")

    cluster.start("C")
    cluster.run_for(3)

    assert cluster.servers["C"].replica.founding is None
    assert "waits to be added" in trace_events(cluster, "waiting", server="C")[-1].fields["text"]
    change_members(cluster, "ADD", "C", "c:1", "c:2")
    assert cluster.servers["C"].replica.snapshot.value == "after"


def test_a_removed_server_gets_no_links_from_before_it_was_added() -> None:
    cluster = SimulatedCluster(
        "ABCD", founders="ABC", strategies=STRATEGIES_WITH_MASTER, founded=True, audited=True
    )
    cluster.start()
    cluster.run_for(3)
    change_members(cluster, "ADD", "D", "d.peer:1", "d.client:1")
    report = cluster.servers["D"].replica.envelope_to("A", Sync(votes_from=0))
    change_members(cluster, "REMOVE", "D")
    cluster.crash("D")
    since = cluster.time.now

    cluster.network.send(replace(report, instance=1))  # An old message arrives late.
    cluster.run_for(1)

    assert message_counts(cluster, server="A", since=since)["Decided"] == 0
