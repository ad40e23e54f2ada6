"""A master answers a read at once, unless a link in flight may change the result."""

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from tests.strategies.support import cluster_with_master, other_uids
from typing_extensions import override

from composable_paxos import Prepare, ProposalID
from multipaxos.chain.effects import AppliedCommands, Changes, Outbox
from multipaxos.chain.links import DecidedLink
from multipaxos.chain.settings import Settings
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import BACKGROUND_SAVE_SECONDS_MAX, SLOW_SAVE_SECONDS, Driver
from multipaxos.runtime.ports import SaveWorker
from multipaxos.runtime.storage.history import replay
from multipaxos.speed.express import Express


def with_slow_disks(run: RandomRun) -> RandomRun:
    """Make the servers of *run* save in the background."""
    for server in run.cluster.servers.values():
        server.disk.save_seconds = SLOW_SAVE_SECONDS * 1.1
    return run


def run_with_read_checks(seed: int, faults: str) -> Counter[str]:
    """Run a simulation, and compare local reads with the newest chosen state after each event."""
    # `rate` is in requests per second.
    plan = RunPlan(
        seed=seed, faults=faults, master=True, state="dictionary", founded=True, seconds=4, rate=20
    )
    run = with_slow_disks(RandomRun(replace(plan, settings=Settings(lease_reads=True))))
    cluster = run.cluster
    counts = Counter[str]()
    step = cluster.time.step

    def probe_and_step(*arguments: Any) -> bool:
        for server in cluster.live():
            replica = server.replica
            # The driver performs the replica's I/O. A server that is down has none.
            driver = server.driver
            if driver is None or replica.lease is None or server.gate.is_paused:
                continue
            chosen = cluster.invariants.chosen
            links = [
                DecidedLink(number=n, link=chosen[n].value)
                for n in sorted(chosen)
                if n >= replica.instance
            ]
            chosen_state = replay(
                replica.snapshot, links, machine=replica.machine, sessions_max=replica.sessions_max
            )
            reads = {key: ("GET", key) for key in {*chosen_state.value, *replica.snapshot.value}}
            for key, result in driver.read_under_lease(reads).items():
                machine = replica.machine.at(chosen_state.time)
                _, expected = machine.apply(chosen_state.value, reads[key])
                counts["stale"] += result != expected
                counts["past a chosen link"] += bool(links)
                counts["while saving"] += driver.is_saving
        return step(*arguments)

    vars(cluster.time)["step"] = probe_and_step
    run.play()
    return counts


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed, faults", [(1, "none"), (2, "calm"), (3, "rough")])
def test_reads_find_the_newest_chosen_value(seed: int, faults: str) -> None:
    counts = run_with_read_checks(seed, faults)

    assert counts["stale"] == 0
    assert counts["past a chosen link"]
    assert counts["while saving"]


@pytest.mark.slow
def test_changes_are_reported_as_soon_as_the_state_shows_them() -> None:
    """Heartbeats and scans read the state during a save, and rely on all earlier change reports."""
    counts = Counter[str]()

    class ReportingDriver(Driver):
        def __init__(self, replica: Any, **ports: Any) -> None:
            self.links: set[int] = set()
            ports["host"] = replace(ports["host"], on_changes=self.take)
            super().__init__(replica, **ports)

        def take(self, change: Changes | AppliedCommands) -> None:
            counts["twice"] += change.link in self.links
            self.links.add(change.link)

        @override
        def _save_in_background(self, outbox: Outbox, worker: SaveWorker) -> None:
            changes = outbox.changes
            super()._save_in_background(outbox, worker)
            if changes:
                counts["in the background"] += 1
                counts["unreported"] += changes[-1].link not in self.links

    plan = RunPlan(seed=1, faults="none", master=True, founded=True, seconds=3, rate=100)
    with_slow_disks(RandomRun(plan, driver_class=ReportingDriver)).play()

    assert counts["in the background"]
    assert not counts["unreported"]
    assert not counts["twice"]


@pytest.mark.slow
@pytest.mark.no_coverage
def test_a_master_that_ignores_the_keys_in_flight_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Express, "_keys_in_flight", lambda _: frozenset())

    assert run_with_read_checks(1, "none")["stale"]


@pytest.mark.parametrize(
    "in_flight, answered",
    [(("SET", "a", "1"), {"b"}), (("FLUSHALL",), set()), (("MULTIPAXOS", "RULES"), set())],
)
def test_reads_wait_for_a_link_that_may_change_their_result(
    in_flight: Command, answered: set[str]
) -> None:
    cluster, uid = cluster_with_master()
    cluster.run_for(0.1)
    master = cluster.servers[uid].replica
    follower = cluster.servers[other_uids(cluster, uid)[0]].replica
    assert isinstance(master, Express)
    assert isinstance(follower, Express)
    reads: dict[str, Command] = {"a": ("GET", "a"), "b": ("GET", "b"), "size": ("DBSIZE",)}
    master.machine = PipelinedMachine(master.machine)
    reads["together"] = pack_pipeline([reads["b"], reads["size"]], reads=True)
    assert master.read_at_once(reads).keys() == reads.keys()
    assert master.read_at_once({1: reads["b"]}) == {1: None}

    cluster.submit(uid, in_flight)

    assert master.read_at_once(reads).keys() == answered
    assert follower.read_at_once(reads) == {}


@pytest.mark.parametrize("is_expected", [False, True])
def test_a_save_that_is_expected_to_be_slow_does_not_block_the_server(*, is_expected: bool) -> None:
    """A save that is unexpectedly slow blocks the server after BACKGROUND_SAVE_SECONDS_MAX."""
    cluster, uid = cluster_with_master()
    server = cluster.servers[other_uids(cluster, uid)[0]]
    server.disk.save_seconds = 2 * SLOW_SAVE_SECONDS
    cluster.submit(uid, ("SET", "a", "1"))
    cluster.run_for(0.1)
    driver = server.driver
    finished_saves = list[float]()
    assert driver is not None
    driver.host = replace(driver.host, on_saved=finished_saves.append)
    server.disk.save_seconds = 3 * BACKGROUND_SAVE_SECONDS_MAX
    if is_expected:
        driver.expect_slow_save()

    cluster.submit(uid, ("SET", "a", "2"))
    cluster.run_for(2 * BACKGROUND_SAVE_SECONDS_MAX)

    assert (not finished_saves) is is_expected


def test_reads_wait_for_the_removal_of_an_expired_key() -> None:
    cluster, uid = cluster_with_master()
    cluster.submit(uid, ("SET", "a", "1", "EX", "5"))
    cluster.run_for(0.1)
    master = cluster.servers[uid].replica
    assert isinstance(master, Express)
    assert master.read_at_once({1: ("GET", "a")}) == {1: "1"}

    master.now += 6

    assert master.read_at_once({1: ("GET", "a")}) == {}


def test_reads_wait_while_a_competing_proposer_has_a_promise() -> None:
    """The competing proposal may change any key."""
    cluster, master = cluster_with_master()
    replica = cluster.servers[master].replica
    assert isinstance(replica, Express)
    reads = {"read": ("GET", "key")}
    assert cluster.run_until(lambda: bool(replica.read_at_once(reads)), limit_seconds=5.0)

    replica.paxos.receive_prepare(
        Prepare(proposal_id=ProposalID(9, other_uids(cluster, master)[0]))
    )

    assert replica.read_at_once(reads) == {}
