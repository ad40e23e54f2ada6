"""The "expiry" strategy removes expired keys through the chain."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_0_WITHOUT_SETTINGS,
    LINK_ELECTING_B,
    ManualReplica,
    make_request_id,
    stored_state,
)
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    STRATEGIES_WITHOUT_MASTER,
    master_of,
    other_uids,
    result_of,
)

from multipaxos.chain import expiry_index
from multipaxos.chain.links import Snapshot, Updates
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.slow_apply import SimulatedApplyThread
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.machines import find_machine
from multipaxos.machines.keyspace import page_store, sorted_set
from multipaxos.machines.state_machine import EXPIRED, Command
from multipaxos.strategies import expiry
from multipaxos.strategies.expiry import removal


def running_cluster(*, master: bool = False, seed: int = 1) -> SimulatedCluster:
    """Return a running key-value cluster of three servers."""
    cluster = SimulatedCluster(
        seed=seed,
        strategies=STRATEGIES_WITH_MASTER if master else STRATEGIES_WITHOUT_MASTER,
        founded=True,
        machine=find_machine("dictionary"),
    )
    cluster.start()
    cluster.run_for(1.0)
    return cluster


def execute(cluster: SimulatedCluster, uid: str, command_line: str) -> ClientCall:
    """Submit *command_line* at *uid*, and wait for the reply."""
    call = cluster.submit(uid, tuple(command_line.split()))
    assert cluster.run_until(lambda: call.answered, limit_seconds=60)
    return call


def expiry_commands(cluster: SimulatedCluster) -> list[Command]:
    """Return the commands in the chain that removed keys."""
    links = (chosen.value for _, chosen in sorted(cluster.invariants.chosen.items()))
    commands = [update.command for link in links for update in getattr(link, "updates", ())]
    return [command for command in commands if command[0] == EXPIRED]


@pytest.mark.parametrize("master", [False, True])
def test_keys_are_removed_when_they_expire(master: bool) -> None:
    cluster = running_cluster(master=master)
    execute(cluster, "A", "SET a 1 PX 2000")
    execute(cluster, "B", "SET b 2 PX 2000")
    execute(cluster, "C", "SET c 3")
    assert result_of(execute(cluster, "C", "GET a")) == "1"

    cluster.run_for(1.9)
    assert expiry_commands(cluster) == []
    cluster.run_for(0.3)

    states = [server.replica.snapshot.value for server in cluster.live()]
    assert [dict(state) for state in states] == [{"c": "3"}] * 3
    assert sorted(key for command in expiry_commands(cluster) for key in command[1:]) == ["a", "b"]


@pytest.mark.parametrize("end", ["PEXPIRE anchor 100", "DEL anchor"])
def test_attached_keys_are_removed_after_their_lease_key(end: str) -> None:
    cluster = running_cluster()
    for command in ("MSET a 1 b 2", "SET anchor x EX 60", "TIE a anchor 1", "TIE b anchor 2"):
        execute(cluster, "A", command)
    for uid in "ABC":
        cluster.crash(uid)
        cluster.restart(uid)
    execute(cluster, "A", "SET b 3")
    cluster.run_for(2)
    assert result_of(execute(cluster, "B", "GET a")) == "1"

    execute(cluster, "A", end)
    cluster.run_for(0.5)

    assert [dict(server.replica.snapshot.value) for server in cluster.live()] == [{"b": "3"}] * 3


@pytest.mark.parametrize("master", [False, True])
def test_an_attached_key_follows_a_lease_key_that_was_recreated_in_time(master: bool) -> None:
    cluster = running_cluster(master=master)
    for command in ("SET a 1", "SET anchor x EX 60", "TIE a anchor 1"):
        execute(cluster, "A", command)
    uid = master_of(cluster) if master else "A"
    cluster.submit(uid, ("DEL", "anchor"))
    execute(cluster, uid, "SET anchor y")

    cluster.run_for(3)
    assert expiry_commands(cluster).count((EXPIRED, "a")) == 1
    assert result_of(execute(cluster, "B", "GET a")) == "1"
    execute(cluster, "A", "DEL anchor")
    cluster.run_for(0.5)

    assert [dict(server.replica.snapshot.value) for server in cluster.live()] == [{}] * 3


@pytest.mark.parametrize("master", [False, True])
def test_one_removal_follows_another_at_once(master: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removal, "REMOVALS_PER_LINK_MAX", 1)
    cluster = running_cluster(master=master)
    execute(cluster, "A", "SET anchor x EX 60")
    for key in "abc":
        execute(cluster, "A", f"SET {key} 1")
        execute(cluster, "A", f"TIE {key} anchor 1")

    execute(cluster, "A", "DEL anchor")
    cluster.run_for(0.2)

    assert expiry_commands(cluster) == [(EXPIRED, key) for key in "abc"]


def test_deleting_a_lease_key_drops_its_attached_keys_from_the_index() -> None:
    """Each expired lease would otherwise leak the names of its keys."""
    cluster = running_cluster()
    for command in ("MSET a 1 b 2", "SET anchor x EX 60", "TIE a anchor 1"):
        execute(cluster, "A", command)
    replica = cluster.servers["A"].replica
    assert isinstance(replica, expiry.Expiring)
    assert replica.expiring_keys == {0: 2}  # The count by database number.

    execute(cluster, "A", "DEL anchor")
    cluster.run_for(0.5)

    assert replica.expiring_keys == {}


def test_the_expiry_index_is_built_before_the_server_starts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Once the server starts, its ports are open and its peers expect prompt replies."""
    cluster = running_cluster()
    start = expiry.Expiring.start
    execute(cluster, "A", "SET k v EX 100")
    cluster.crash("A")

    def start_without_a_search(replica: expiry.Expiring) -> None:
        monkeypatch.delattr(expiry_index.ExpiryIndex, "from_state")
        start(replica)

    monkeypatch.setattr(expiry.Expiring, "start", start_without_a_search)
    cluster.restart("A")

    assert cluster.run_until(lambda: cluster.servers["A"].replica.expiring_keys, limit_seconds=5)


def make_links_slow(cluster: SimulatedCluster, seconds: float, patch: pytest.MonkeyPatch) -> None:
    """Make the servers apply each link, and index its keys, in the background."""
    patch.setattr(removal, "INLINE_INDEX_KEYS_MAX", 0)
    for server in cluster.live():
        server.replica.background = SimulatedApplyThread(server, lambda _: seconds)


def test_the_keys_of_a_slow_link_are_tracked_in_a_copy_of_the_index(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = running_cluster(master=True)
    make_links_slow(cluster, 0.2, monkeypatch)
    before = vars(cluster.servers["A"].replica)["_expiries"]

    execute(cluster, "A", "SET a 1 PX 2000")
    assert (before.earliest_time, cluster.servers["A"].replica.expiring_keys) == (None, {0: 1})
    cluster.run_for(3)

    assert [dict(server.replica.snapshot.value) for server in cluster.live()] == [{}] * 3


WRITES = (
    *("SET {0} 1", "SET {0} 1 PX 60", "SET {0} 1 EX 99", "SET {0} 1 KEEPTTL", "DEL {0}"),
    *("PERSIST {0}", "PEXPIRE {0} 30", "RENAME {0} {1}", "COPY {0} {1} REPLACE", "APPEND {0} x"),
    *("RPUSH {0} x", "LPOP {0}", "MSET {0} 1 {1} 1", "SETNX {0} 1"),
    *("SET {0} 1; SET {1} 1 EX 99; TIE {0} {1} 1", "DEL {0}; SET {0} 1") * 4,
)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("has_slow_links", [False, True])
def test_the_expiry_index_matches_a_full_scan_after_random_writes(
    seed: int, has_slow_links: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = running_cluster(master=seed % 2 == 0, seed=seed)
    rng = Random(seed)
    uid = "A" if seed % 2 else master_of(cluster)
    if has_slow_links:
        make_links_slow(cluster, 0.001, monkeypatch)
    for _ in range(100):
        for write in rng.choice(WRITES).format(*rng.sample("abc", 2)).split("; "):
            cluster.submit(uid, tuple(write.split()))
        cluster.run_for(0.15)

        for server in cluster.live():
            replica: Any = server.replica
            expected = {key: end for end, key in replica.machine.ends(replica.snapshot.value)}
            assert replica._expiries.databases[0].by_key | replica._expiries.attached_to == expected  # noqa: SLF001


def test_links_record_the_time_while_keys_can_expire() -> None:
    """A crash loses the time that has elapsed since the last link."""
    cluster = running_cluster()
    execute(cluster, "A", "SET a 1 EX 60")
    cluster.run_for(40.0)
    assert len(expiry_commands(cluster)) == 6  # After 1, 2, 4, 8, 10 and 10 seconds.
    for uid in "ABC":
        cluster.crash(uid)
        cluster.restart(uid)
        cluster.run_for(1.0)

    cluster.run_for(5.0)
    assert result_of(execute(cluster, "B", "GET a")) == "1"
    cluster.run_for(30.0)

    assert result_of(execute(cluster, "B", "GET a")) is None


def test_a_key_whose_ttl_was_cleared_is_not_removed() -> None:
    cluster = running_cluster()
    for command in (
        *("SET a 1 PX 1000", "PERSIST a"),
        *("SET b 1 PX 1000", "DEL b"),
        *("SET c 1 PX 1000", "SET c 2 PX 9000"),
        *("SET d 1 PX 1000", "FLUSHALL", "SET a 1"),
    ):
        execute(cluster, "A", command)

    cluster.run_for(5.0)

    assert expiry_commands(cluster) == []
    assert dict(cluster.servers["B"].replica.snapshot.value) == {"a": "1"}


def test_if_the_leader_is_dead_another_server_removes_expired_keys() -> None:
    cluster = running_cluster()
    execute(cluster, "B", "SET a 1 PX 1000")
    cluster.crash("A")

    cluster.run_for(4.0)

    assert [dict(server.replica.snapshot.value) for server in cluster.live()] == [{}, {}]


def test_a_master_removes_expired_keys_before_it_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removal, "REMOVAL_DELAY_SECONDS", 10.0)
    cluster = running_cluster(master=True)
    master = master_of(cluster)
    execute(cluster, master, "SET a 1 PX 500")
    assert result_of(execute(cluster, master, "GET a")) == "1"
    cluster.run_for(0.6)

    calls = [cluster.submit(master, ("GET", "a")) for _ in range(2)]
    assert cluster.run_until(lambda: all(call.answered for call in calls), limit_seconds=5)

    assert [result_of(call) for call in calls] == [None, None]
    assert expiry_commands(cluster) == [(EXPIRED, "a")]


def test_an_expired_key_stays_readable_until_a_link_removes_it() -> None:
    """Another server could still return the key, so a read's time stops before the next expiry."""
    cluster = running_cluster(master=True)
    master = master_of(cluster)
    execute(cluster, master, "SET a 1 PX 500")
    for uid in other_uids(cluster, master):
        cluster.pause(uid)
    cluster.run_for(0.55)
    replica = cluster.servers[master].replica

    state = replica.snapshot.value
    time = replica.time_to_read_at()

    assert replica.machine.at(time).apply(state, ("GET", "a"))[1] == "1"


@pytest.mark.no_coverage
@pytest.mark.parametrize("master", [False, True])
@pytest.mark.parametrize("end", ["DEL list", "PEXPIRE list 100"])
def test_an_idle_chain_frees_the_pages_of_a_collection(
    end: str, master: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The quota could otherwise refuse the very write that would free the pages."""
    monkeypatch.setattr(page_store, "PAGES_FREED_PER_WRITE", 2)
    cluster = running_cluster(master=master)
    execute(cluster, "A", "RPUSH list" + " x" * 1000)

    execute(cluster, "B", end)
    cluster.run_for(0.5)

    assert [dict(server.replica.snapshot.value) for server in cluster.live()] == [{}] * 3
    count = len(expiry_commands(cluster))
    cluster.run_for(5)
    assert len(expiry_commands(cluster)) == count


def test_pages_are_freed_after_a_restart_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_store, "PAGES_FREED_PER_WRITE", 1)
    cluster = running_cluster()
    execute(cluster, "A", "RPUSH list" + " x" * 1000)
    execute(cluster, "A", "DEL list")
    assert len(cluster.servers["A"].replica.snapshot.value) > 1
    for uid in "ABC":
        cluster.crash(uid)
        cluster.restart(uid)

    cluster.run_for(10)

    assert [dict(server.replica.snapshot.value) for server in cluster.live()] == [{}] * 3


def test_many_keys_are_removed_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removal, "REMOVALS_PER_LINK_MAX", 2)
    monkeypatch.setattr(sorted_set, "LEAF_ITEMS_MAX", 2)
    cluster = running_cluster()
    for number in range(5):
        execute(cluster, "A", f"SET k{number} 1 PX 1000")
    index_sizes = []
    for seconds in range(2, 12):
        execute(cluster, "A", f"EXPIRE k0 {seconds}")
        index = vars(cluster.servers["A"].replica)["_expiries"].databases[0]
        index_sizes.append(len([*index.in_order]))

    cluster.run_for(1.2)

    assert max(index_sizes) == 5
    assert [len(command) - 1 for command in expiry_commands(cluster)] == [2, 2]
    assert list(cluster.servers["A"].replica.snapshot.value) == ["k0"]


def test_a_restarted_server_knows_all_expiry_times() -> None:
    cluster = running_cluster()
    execute(cluster, "A", "SET a 1 PX 3000")
    cluster.crash("A")
    execute(cluster, "B", "SET b 1 PX 3000")
    cluster.restart("A")
    cluster.run_for(1.0)
    cluster.crash("B")

    cluster.run_for(6.0)

    assert [dict(server.replica.snapshot.value) for server in cluster.live()] == [{}, {}]


def test_a_catch_up_that_removes_the_master_adds_no_time() -> None:
    """The server proposes at once. It must count from the catch-up, or keys would expire early."""
    machine = find_machine("dictionary")
    config = replace(
        CLUSTER_CONFIG, rules=replace(CLUSTER_CONFIG.rules, machine_version=machine.version)
    )
    before = Snapshot(value=machine.initial(), charter=config, master=LINK_ELECTING_B)
    server = ManualReplica(
        # The other two strategies track the master's lease and drive the Paxos rounds.
        compose(("expiry", "lease", "resolution")),
        machine=machine,
        state=stored_state(snapshot=before),
    )
    server.start()
    server.submit(make_request_id(), ("SET", "a", "1"))
    # `since` is the link of the configuration's last change.
    without_b = replace(config, members=config.members[::2], since=3)

    server.replica.now = 5.0
    received = Snapshot(value=machine.initial(), charter=without_b)
    server.replica.install(4, LINK_0_WITHOUT_SETTINGS, received)

    assert isinstance(server.replica.paxos.wish, Updates)
    assert server.replica.paxos.wish.passed == 0


@pytest.mark.parametrize("master", [False, True])
@pytest.mark.parametrize("is_orderly, run_seconds, runs", [(True, 0.9, 11), (False, 5.0, 3)])
def test_time_passes_between_restarts(
    master: bool, is_orderly: bool, run_seconds: float, runs: int
) -> None:
    """An orderly stop loses almost no time, and a crash only the time since the last link."""
    cluster = SimulatedCluster(
        "A",
        strategies=STRATEGIES_WITH_MASTER if master else STRATEGIES_WITHOUT_MASTER,
        founded=True,
        machine=find_machine("dictionary"),
    )
    cluster.start()
    execute(cluster, "A", "SET lease held PX 9000")

    for _ in range(runs):
        cluster.run_for(run_seconds)
        driver = cluster.servers["A"].driver
        assert driver is not None
        if is_orderly:
            driver.run(driver.replica.prepare_to_stop)
            cluster.run_for(0.01)
        cluster.crash("A")
        cluster.start("A")

    assert result_of(execute(cluster, "A", "GET lease")) is None


def test_no_time_passes_for_a_server_that_has_not_started() -> None:
    """A server runs scripts while it checks for a disk rollback, but its uptime must not count."""
    state = stored_state(snapshot=Snapshot(charter=CLUSTER_CONFIG, time=5))
    server = ManualReplica(compose(("expiry",)), state=state, machine=find_machine("dictionary"))

    server.replica.now = 100_000.0

    assert server.replica.time_to_read_at() == 5
