"""Tests the simulated cluster: bootstrap, crashes, partitions, pauses and disk faults."""

import pytest

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen
from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import CrashPoint
from multipaxos.machines.state_machine import Result


def start_cluster(seed: int = 1, *, servers: str = "ABC", master: bool = False) -> SimulatedCluster:
    """Return a cluster at link 1 whose servers run."""
    cluster = SimulatedCluster(
        tuple(servers), seed=seed, founded=True, strategies=strategy_names(master=master)
    )
    cluster.start()
    cluster.run_for(0.1)
    return cluster


def write(cluster: SimulatedCluster, uid: str, value: str) -> Chosen:
    """Have *value* written through *uid* and return the outcome."""
    call = cluster.submit(uid, ("SET", value))
    assert cluster.run_until(lambda: call.answered, limit_seconds=60)
    assert isinstance(call.outcome, Chosen)
    return call.outcome


def read(cluster: SimulatedCluster, uid: str) -> Result:
    """Read the value through *uid*."""
    call = cluster.submit(uid, ("GET",))
    assert cluster.run_until(lambda: call.answered, limit_seconds=60)
    assert isinstance(call.outcome, Chosen)
    return call.outcome.result


@pytest.mark.parametrize("servers", ["A", "AB", "ABC", "ABCD", "ABCDEFGHI"])
def test_servers_with_empty_disks_bootstrap_a_chain(servers: str) -> None:
    cluster = SimulatedCluster(tuple(servers), seed=1)
    cluster.start()

    assert write(cluster, "A", "x").link == 1

    cluster.run_for(30)
    states = [server.disk.state for server in cluster.servers.values()]
    assert {state.chain_id for state in states if state} == {cluster.servers["A"].replica.chain_id}
    assert {state.snapshot.value for state in states if state} == {"x"}


def test_a_bootstrapped_cluster_begins_at_link_1() -> None:
    cluster = SimulatedCluster(founded=True)
    cluster.start()

    assert all(server.replica.instance == 1 for server in cluster.servers.values())
    assert write(cluster, "B", "x").link == 1


def test_a_killed_server_loses_its_memory_and_keeps_its_disk() -> None:
    cluster = start_cluster()
    write(cluster, "A", "one")
    cluster.run_for(1)
    cluster.crash("C")
    write(cluster, "A", "two")

    state = cluster.servers["C"].disk.state
    assert state is not None
    assert state.snapshot.value == "one"
    assert [server.uid for server in cluster.live()] == ["A", "B"]

    cluster.restart("C")
    cluster.run_for(1)

    assert cluster.servers["C"].replica.snapshot.value == "two"


def test_a_wiped_server_votes_only_on_later_links() -> None:
    """The server must abstain from links on which it may have voted before the wipe."""
    cluster = start_cluster()
    write(cluster, "A", "one")
    cluster.run_for(1)
    cluster.crash("B")
    cluster.wipe("B")
    cluster.restart("B")
    cluster.run_for(5)

    server = cluster.servers["B"].replica
    assert server.votes_from > 2
    assert server.instance >= server.votes_from

    cluster.crash("A")
    assert read(cluster, "B") == "one"


def test_a_minority_gets_no_answer_and_a_healed_one_does() -> None:
    cluster = start_cluster()
    cluster.partition("A", "BC")
    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(30)
    assert not call.answered
    assert cluster.unanswered == [call]

    cluster.heal()

    assert cluster.run_until(lambda: call.answered, limit_seconds=10)


def test_a_request_to_a_server_that_is_down_can_be_repeated_elsewhere() -> None:
    cluster = start_cluster()
    cluster.crash("A")
    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(5)
    assert not call.answered

    cluster.retry(call, "B")

    assert cluster.run_until(lambda: call.answered, limit_seconds=10)
    assert call.tried == ["A", "B"]


def test_a_paused_server_resumes_where_it_stopped() -> None:
    cluster = start_cluster()
    cluster.pause("A")
    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(5)
    assert not call.answered

    cluster.resume("A")

    assert cluster.run_until(lambda: call.answered, limit_seconds=10)


def test_a_full_disk_halts_the_server_before_it_sends_anything() -> None:
    cluster = start_cluster()
    cluster.servers["A"].disk.is_full = True
    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.1)

    server = cluster.servers["A"]
    assert not server.up
    assert server.halted is not None
    assert "full" in server.halted
    assert not any(
        event.kind == "sent" and event.server == "A" and event.seconds >= call.called_at
        for event in cluster.trace.events
    )

    server.disk.is_full = False
    cluster.start()
    assert [live.uid for live in cluster.live()] == ["A", "B", "C"]


@pytest.mark.parametrize("crash_point", CrashPoint)
def test_a_server_that_crashes_at_a_save_recovers(crash_point: CrashPoint) -> None:
    cluster = start_cluster()
    cluster.servers["B"].disk.crash_point = crash_point
    write(cluster, "A", "x")
    cluster.run_for(1)
    assert not cluster.servers["B"].up

    cluster.restart("B")
    cluster.run_for(15)

    assert cluster.servers["B"].replica.snapshot.value == "x"


def test_a_server_can_be_killed_while_stalled_in_a_save() -> None:
    cluster = start_cluster()
    cluster.stall_at_save("A", 5)
    cluster.time.call_at(cluster.time.now + 2, lambda: cluster.crash("A"))
    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(1)

    assert not cluster.servers["A"].up
    assert not call.answered
    state = cluster.servers["A"].disk.state
    assert state is not None
    assert state.instance == 1


def test_a_pending_stall_does_not_survive_a_crash() -> None:
    cluster = start_cluster()
    saved_state = cluster.servers["A"].disk.state
    assert saved_state is not None
    cluster.stall_at_save("A", 5)
    cluster.crash("A")
    cluster.put_back("A", saved_state)
    cluster.start("A")

    call = cluster.submit("A", ("SET", "x"))

    assert cluster.run_until(lambda: call.answered, limit_seconds=10)


def test_a_stalled_server_resumes_by_itself() -> None:
    cluster = start_cluster()
    cluster.stall_at_save("A", 5)
    call = cluster.submit("A", ("SET", "x"))

    assert cluster.time.now > 5
    assert cluster.run_until(lambda: call.answered, limit_seconds=10)


def test_the_trace_holds_what_happened_from_the_call_to_its_return() -> None:
    cluster = start_cluster()
    write(cluster, "A", "x")
    cluster.crash("C")
    kinds = [event.kind for event in cluster.trace.events]

    # A link is "chosen" once a quorum has accepted it, and "resolved" when a server learns that.
    assert kinds.index("called") < kinds.index("chosen") < kinds.index("resolved")
    assert kinds.index("resolved") < kinds.index("returned")
    assert kinds[-1] == "crashed"
    chosen = next(event for event in cluster.trace.events if event.kind == "chosen")
    assert isinstance(chosen.fields["acceptors"], list)
    assert len(chosen.fields["acceptors"]) == 2


def test_the_master_reads_locally_and_is_replaced_after_a_crash() -> None:
    cluster = start_cluster(master=True)
    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=5)
    (master,) = cluster.trusting()
    write(cluster, master, "x")

    link_before = cluster.servers[master].replica.instance
    assert read(cluster, master) == "x"
    assert cluster.servers[master].replica.instance == link_before

    cluster.crash(master)
    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=10)
    assert cluster.trusting() != [master]


def test_a_running_timer_can_be_fired_manually() -> None:
    """The periodic position report (SYNC) is always scheduled, but TAKEOVER is not while idle."""
    cluster = start_cluster()
    cluster.hurry("A", Timer.SYNC)

    with pytest.raises(LookupError, match="takeover does not run on A"):
        cluster.hurry("A", Timer.TAKEOVER)
    cluster.crash("B")
    with pytest.raises(LookupError, match="sync does not run on B"):
        cluster.hurry("B", Timer.SYNC)


def test_waiting_for_a_false_condition_times_out() -> None:
    cluster = start_cluster()
    began_at = cluster.time.now

    assert not cluster.run_until(lambda: False, limit_seconds=3)

    assert cluster.time.now == pytest.approx(began_at + 3)


def test_clocks_differ_and_drift() -> None:
    cluster = SimulatedCluster(founded=True, rates={"B": 1.01})
    times_before = {uid: server.clock.peek() for uid, server in cluster.servers.items()}
    cluster.run_for(100)

    elapsed = [cluster.servers[uid].clock.peek() - times_before[uid] for uid in cluster.uids]

    assert len(set(times_before.values())) == 3
    assert elapsed == pytest.approx([100, 101, 100])
