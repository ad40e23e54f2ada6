"""Membership changes and disk rollbacks (restarts from an old disk image) in simulated clusters."""

from dataclasses import replace

import pytest

from multipaxos.chain.effects import Timer
from multipaxos.composition import strategy_names
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import CrashPoint
from multipaxos.instruments.simulation.nemesis.disk_rollbacks import DiskRollbacks
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun


def voters_known_to(cluster: SimulatedCluster, uid: str) -> tuple[str, ...]:
    membership = cluster.servers[uid].replica.snapshot.charter
    assert membership is not None
    return membership.voters


def change_members(cluster: SimulatedCluster, uid: str, *command: str) -> bool:
    """Submit a membership change at *uid*, and return whether it succeeded."""
    membership = cluster.servers[uid].replica.snapshot.charter
    assert membership is not None
    verb, *arguments = command
    # A change names the version of the membership that it expects: the link that set it.
    call = cluster.submit(uid, ("MULTIPAXOS", "MEMBERS", verb, str(membership.since), *arguments))
    assert cluster.run_until(lambda: call.answered, limit_seconds=10.0)
    return call.result is True


def test_a_server_that_nobody_else_lists_bootstraps_no_chain() -> None:
    """A server that will be added later may start before the cluster has bootstrapped."""
    for seed in range(12):
        cluster = SimulatedCluster(
            "ABCE", founders="ABC", seed=seed, weather=NetworkModel(loss=0.3), traced=False
        )
        cluster.start()
        cluster.run_for(0.02)
        cluster.pause("A")
        cluster.run_for(3.0)
        cluster.resume("A")

        cluster.run_for(20.0)

        assert [voters_known_to(cluster, uid) for uid in "ABC"] == [("A", "B", "C")] * 3
        assert cluster.servers["E"].replica.founding is None


def test_a_cluster_can_shrink_to_one_member_and_grow_again() -> None:
    cluster = SimulatedCluster("AB", founded=True)
    cluster.start()
    assert change_members(cluster, "A", "REMOVE", "B")
    cluster.run_for(25.0)
    assert voters_known_to(cluster, "A") == ("A",)

    # The last two arguments are B's peer address and client address.
    assert change_members(cluster, "A", "ADD", "B", "b:1", "b:2")

    assert cluster.run_until(
        lambda: voters_known_to(cluster, "A") == ("A", "B"), limit_seconds=15.0
    )
    assert cluster.servers["A"].driver is not None
    # The timer for periodic position reports to peers is running again.
    assert cluster.servers["A"].driver.seconds_left(Timer.SYNC) > 0


@pytest.mark.parametrize(
    "fault",
    [{}, {"is_full": True}, {"fails_next_save": True}, {"crash_point": CrashPoint.BEFORE_SAVE}],
    ids=str,
)
def test_a_faulty_disk_is_not_rolled_back(fault: dict[str, object]) -> None:
    cluster = SimulatedCluster(founded=True, strategies=strategy_names(master=False))
    cluster.start()
    rollbacks = DiskRollbacks(cluster)
    rollbacks.save_image("A")
    for number in range(3):
        cluster.submit("A", ("SET", f"v{number}"))
        cluster.run_for(1.0)
    cluster.crash("A")
    vars(cluster.servers["A"].disk).update(fault)

    assert rollbacks.roll_back("A", 0) is not bool(fault)


@pytest.mark.parametrize("inherited", [False, True], ids=["new", "of an older version"])
def test_no_fault_breaks_an_invariant_while_the_members_change(inherited: bool) -> None:
    configurations = 0
    for seed in range(6):
        plan = RunPlan(
            seed=seed,
            spares=2,
            inherited=inherited,
            master=seed % 2 == 1,
            faults="cruel",
            variety=seed,
            seconds=15,
        )
        run = RandomRun(plan)

        run.play()

        # The reference model's state after each link.
        prefixes = run.cluster.invariants.applied.model.prefixes
        configurations += len({prefix.charter for prefix in prefixes})
    assert configurations > 10


@pytest.mark.parametrize("removed", ["B", "AB"])
def test_a_removed_server_without_a_disk_does_not_catch_up(removed: str) -> None:
    """A removed server gets no data, so the progress check must exempt it."""
    run = RandomRun(RunPlan(seed=1, servers=2, spares=1, faults="calm", founded=True, seconds=0))
    cluster = run.cluster
    cluster.start()
    for change in (("ADD", "C", "c:1", "c:2"), *(("REMOVE", uid) for uid in removed)):
        membership = cluster.invariants.applied.model.prefixes[-1].charter
        assert membership is not None
        command = ("MULTIPAXOS", "MEMBERS", change[0], str(membership.since), *change[1:])
        cluster.submit("B", command)
        cluster.run_for(3)
    cluster.crash("B")
    cluster.wipe("B")

    run.play()

    assert cluster.servers["B"].replica.instance == 0


@pytest.mark.parametrize(
    "seed, variety, state", [(3760001, 253836561, "register"), (3760096, 689011751, "dictionary")]
)
def test_no_removal_leaves_a_lost_disk_in_a_cluster_of_two(
    seed: int, variety: int, state: str
) -> None:
    """Two servers cannot survive a lost disk, so the real command refuses such a removal."""
    busy = RunPlan(seed=seed, seconds=4.0, clients=6, rate=40.0, state=state, master=True)
    # The profile "windows" injects faults while several links are in flight.
    plan = replace(busy, variety=variety, focus="windows", founded=True, spares=1)

    assert RandomRun(plan).play().happened[FaultKind.LOST_DISK]


def test_a_rollback_to_an_earlier_incarnation_explains_a_forgotten_promise() -> None:
    """The old image may lack more votes than the disk that it replaces ever held."""
    cluster = SimulatedCluster(founded=True)
    rollbacks = DiskRollbacks(cluster)
    for uid in cluster.servers:
        cluster.start(uid)
    cluster.submit("A", ("SET", "first"))
    cluster.run_for(1.0)
    rollbacks.save_image("A")
    for number in range(3):
        cluster.submit("B", ("SET", str(number)))
        cluster.run_for(1.0)
    last_instance = cluster.servers["A"].replica.instance
    disk = cluster.servers["A"].disk
    cluster.crash("A")
    newest = disk.recent_images[-1]
    disk.recent_images[-1] = newest._replace(state=replace(newest.state, birth="later", instance=1))

    assert rollbacks.roll_back("A", random_number=0)

    assert disk.rollback is not None
    disk.rollback.has_run_undetected = True
    assert rollbacks.explains(
        InvariantViolation("I3 PromiseKept", last_instance - 1, "it voted there")
    )


def test_the_rollback_of_a_sole_member_counts_as_undetected_at_its_first_vote() -> None:
    """A sole member can violate an invariant before it has saved or sent anything."""
    run = RandomRun(RunPlan(seed=1, servers=1, faults="none", founded=True, seconds=6.0))
    cluster = run.cluster
    rollbacks = run.nemesis.rollbacks
    rollbacks.save_image("A")

    def roll_back() -> None:
        cluster.crash("A")
        assert rollbacks.roll_back("A", random_number=0)
        cluster.start("A")
        cluster.submit("A", ("SET", "again"))

    cluster.time.call_at(5.0, roll_back)
    result = run.play()

    assert result.harm is not None
    assert result.old_copies == {"missed": 1}  # The rollback was never detected.
