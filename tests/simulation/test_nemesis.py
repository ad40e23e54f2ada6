"""The simulator's nemesis injects each kind of fault, and repairs it afterwards."""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.fault_plan import (
    FaultKind,
    FaultPlan,
    PermanentFailure,
)
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import Fault, generate_faults
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.trace import TraceEvent

IS_TRACE_EVENT_OF_FAULT: Mapping[FaultKind, Callable[[TraceEvent], bool]] = {
    FaultKind.CRASH: lambda event: event.kind == "crashed",
    FaultKind.CRASH_IN_SAVE: lambda event: event.kind == "crashed",
    FaultKind.POWER_FAILURE: lambda event: event.kind == "crashed",  # Of one server.
    FaultKind.LOST_DISK: lambda event: event.kind == "wiped",
    FaultKind.POWER_CUT: lambda event: event.kind == "crashed",  # Of all servers.
    FaultKind.FULL_DISK: lambda event: "full" in str(event.fields.get("reason")),
    FaultKind.FAILING_WRITE: lambda event: "the disk" in str(event.fields.get("reason")),
    FaultKind.PAUSE: lambda event: event.kind == "paused",
    FaultKind.STALL: lambda event: event.kind == "paused",  # In the middle of handling an event.
    FaultKind.PARTITION: lambda event: event.kind == "wires",
    FaultKind.ONE_WAY: lambda event: event.kind == "wires",
    FaultKind.BRIDGE: lambda event: event.kind == "wires",
    FaultKind.CLOCK: lambda event: event.kind == "clock rate",
    FaultKind.CLOCK_JUMP: lambda event: event.kind == "crashed",  # Of all servers.
}
"""For each kind of fault, a predicate for the trace event that it causes."""


@pytest.mark.parametrize("kind", FaultKind)
def test_a_fault_of_each_kind_happens_and_breaks_nothing(kind: FaultKind) -> None:
    fault_plan = FaultPlan(probabilities={kind: 0.3}, clock_error=1.0)

    # A majority may be down for most of a run, so take the first run with enough replies.
    plans = (RunPlan(seed=n, seconds=30, rate=3.0, chances=fault_plan, traced=True) for n in (1, 2))
    results = ((run, run.play()) for run in map(RandomRun, plans))
    run, result = next((run, result) for run, result in results if result.answered > 40)

    assert result.happened[kind] > 3
    assert sum(map(IS_TRACE_EVENT_OF_FAULT[kind], run.cluster.trace.events)) > 1


def make_fault(kind: FaultKind, **details: Any) -> Fault:
    """Return a fault that starts at 1 s, lasts 5 s, and targets B among A, B and C."""
    fields: dict[str, Any] = {
        "number": 1,
        "at": 1.0,
        "kind": kind,
        "selector": 1,
        "seconds": 5.0,
        "magnitude": 0.5,  # How much of a torn write survives, or how fast a clock runs.
        "on_target_side": (False,) * 9,  # For each server, its side of a partition.
    }
    return Fault(**(fields | details))


def start_cluster_with_faults(
    *faults: Fault, clock_error: float = 0.0
) -> tuple[SimulatedCluster, Nemesis]:
    """Return a running cluster and its started nemesis."""
    cluster = SimulatedCluster(founded=True)
    nemesis = Nemesis(cluster, faults, clock_error=clock_error)
    cluster.start()
    nemesis.start()
    return cluster, nemesis


@pytest.mark.parametrize(
    "kind, blocked",
    [
        (FaultKind.PARTITION, {("B", "A"), ("A", "B"), ("B", "C"), ("C", "B")}),
        (FaultKind.ONE_WAY, {("B", "C")}),
        (FaultKind.BRIDGE, {("A", "C"), ("C", "A")}),
    ],
)
def test_network_paths_are_blocked_and_then_healed(
    kind: FaultKind, blocked: set[tuple[str, str]]
) -> None:
    cluster, _ = start_cluster_with_faults(make_fault(kind))

    cluster.run_for(2)
    assert set(cluster.network.wires.blocked) == blocked

    cluster.run_for(5)
    assert not cluster.network.wires.blocked


def test_healing_one_partition_does_not_heal_another() -> None:
    cluster, _ = start_cluster_with_faults(
        make_fault(FaultKind.PARTITION, seconds=9.0),
        make_fault(FaultKind.ONE_WAY, number=2, selector=2, seconds=2.0),
    )

    cluster.run_for(4)

    assert set(cluster.network.wires.blocked) == {("B", "A"), ("A", "B"), ("B", "C"), ("C", "B")}


def test_only_a_minority_of_disks_is_ever_lost() -> None:
    cluster, nemesis = start_cluster_with_faults(
        make_fault(FaultKind.LOST_DISK),
        make_fault(FaultKind.LOST_DISK, number=2, selector=2, at=1.5),
    )

    cluster.run_for(2)

    assert nemesis.fault_counts == {FaultKind.LOST_DISK: 1}
    assert [cluster.servers[uid].disk.life for uid in "ABC"] == [0, 1, 0]


def test_disk_losses_before_bootstrap_respect_the_initial_quorum_sizes() -> None:
    """With a phase 1 quorum of four out of five, two lost disks would stop the chain forever."""
    mixin_names = strategy_names(master=False, extra=("flexible-quorums",))
    cluster = SimulatedCluster("ABCDE", replica_class=compose(mixin_names))
    disk_losses = [
        make_fault(FaultKind.LOST_DISK, selector=n, at=0.1 * n, seconds=0.01) for n in (1, 2)
    ]
    nemesis = Nemesis(cluster, disk_losses)
    cluster.partition(*"ABCDE")
    cluster.start()
    nemesis.start()

    cluster.run_for(1)

    assert nemesis.fault_counts == {FaultKind.LOST_DISK: 1}


def test_the_only_configured_server_may_lose_its_disk() -> None:
    """A's configuration lists only A, but the added members must prevent a second bootstrap."""
    cluster = SimulatedCluster("ABC", founders="A", founded=True)
    cluster.start()
    for uid in "BC":
        membership = cluster.servers["A"].replica.snapshot.charter
        assert membership is not None
        version = str(membership.since)
        cluster.submit("A", (MULTIPAXOS, "MEMBERS", "ADD", version, uid, f"{uid}:1", f"{uid}:2"))
        cluster.run_for(10)
    assert cluster.servers["C"].replica.is_member
    now = cluster.time.now
    disk_losses = [
        make_fault(FaultKind.LOST_DISK, selector=selector, at=now + 1 + selector)
        for selector in (0, 1)
    ]
    Nemesis(cluster, disk_losses).start()

    cluster.run_for(3)

    assert [cluster.servers[uid].disk.life for uid in "ABC"] == [1, 0, 0]


def test_a_server_that_is_down_cannot_crash() -> None:
    cluster, nemesis = start_cluster_with_faults(
        make_fault(FaultKind.CRASH), make_fault(FaultKind.CRASH, number=2, at=2.0)
    )

    cluster.run_for(3)
    assert nemesis.fault_counts == {FaultKind.CRASH: 1}
    assert not cluster.servers["B"].up

    cluster.run_for(5)
    assert cluster.servers["B"].up


def test_a_power_cut_ends_all_processes_at_once() -> None:
    cluster, _ = start_cluster_with_faults(make_fault(FaultKind.POWER_CUT))

    cluster.run_for(2)
    assert cluster.live() == []

    cluster.run_for(5)
    assert len(cluster.live()) == 3


def test_a_clock_changes_its_rate_within_the_error() -> None:
    for magnitude, rate in ((0.0, 0.99), (0.5, 1.0), (1.0, 1.01)):
        cluster, _ = start_cluster_with_faults(
            make_fault(FaultKind.CLOCK, magnitude=magnitude), clock_error=0.01
        )
        cluster.run_for(2)
        assert cluster.servers["B"].clock.rate == pytest.approx(rate)


def test_stopping_the_nemesis_repairs_every_fault() -> None:
    everything = FaultPlan(probabilities=dict.fromkeys(FaultKind, 0.5), clock_error=0.01)
    cluster, nemesis = start_cluster_with_faults(
        *generate_faults(1, everything, 20.0), clock_error=0.01
    )
    cluster.run_for(20)

    nemesis.stop()
    cluster.run_for(15)

    assert len(cluster.live()) == 3
    assert not cluster.network.wires.blocked
    assert not any(server.disk.is_full for server in cluster.servers.values())
    before = Counter(nemesis.fault_counts)
    cluster.run_for(30)
    assert Counter(nemesis.fault_counts) == before


@pytest.mark.parametrize("failure", [PermanentFailure.DEAD, PermanentFailure.CUT_OFF])
def test_the_majority_makes_progress_when_a_minority_fails_permanently(
    failure: PermanentFailure,
) -> None:
    cluster, nemesis = start_cluster_with_faults()
    cluster.run_for(1)

    nemesis.stop(failure)
    call = cluster.submit("C", ("SET", "x"))

    assert cluster.run_until(lambda: call.answered, limit_seconds=20)
    assert (len(cluster.live()), len(cluster.network.wires.blocked)) == (
        (2, 0) if failure is PermanentFailure.DEAD else (3, 4)
    )


def test_the_server_that_fails_permanently_is_the_one_that_lost_its_disk() -> None:
    """If another server failed, only one server could vote, and there would be no quorum."""
    cluster, nemesis = start_cluster_with_faults(make_fault(FaultKind.LOST_DISK, seconds=100.0))
    cluster.run_for(2)

    nemesis.stop(PermanentFailure.DEAD)

    assert [server.uid for server in cluster.live()] == ["A", "C"]
