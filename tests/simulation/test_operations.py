"""
Simulated runs with an operator, who adds, moves, wipes, recovers and restores servers.

The injected bugs are defined in injected_bugs.py; in their names, "alarm" is the disk rollback
detector.
"""

from dataclasses import dataclass, replace

import pytest
from tests.simulation.campaigns import all_runs
from tests.simulation.injected_bugs import INJECTED_BUGS
from typing_extensions import override

from multipaxos.instruments.cli.simulated_storage import build_run
from multipaxos.instruments.invariants.chain_time import ChainTimeChecker
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.majorities import can_decide, random_minimal_quorum
from multipaxos.instruments.simulation.operations.schedule import (
    FIRST_STEP_NUMBER,
    OperatorStep,
    StepKind,
)
from multipaxos.instruments.simulation.plan import PlanError, RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.charter import MULTIPAXOS

SMALL_LINKS_SWARM_SEED = next(
    number
    for number in range(100)
    if "link_bytes_max" in RunPlan(seed=0, variety=number).swarm.limits
)
"""A swarm seed that lowers the size limit of links."""


@dataclass(frozen=True, kw_only=True)
class ScriptedOperatorPlan(RunPlan):
    """A fault-free run in which the operator grows one server to three, then performs *kinds*."""

    kinds: tuple[StepKind, ...] = ()
    servers: int = 1
    spares: int = 3
    seconds: float = 40.0
    faults: str = "calm"
    rate: float = 0.2
    operations: bool = True

    @override
    def step_schedule(self) -> tuple[OperatorStep, ...]:
        return tuple(
            OperatorStep(
                number=FIRST_STEP_NUMBER + index, at=0.0, kind=kind, seed=10 * self.seed + index
            )
            for index, kind in enumerate((StepKind.GROW, *self.kinds))
        )


@pytest.mark.parametrize("kind", StepKind)
def test_each_operator_step_completes_and_leaves_a_working_cluster(kind: StepKind) -> None:
    kinds: tuple[StepKind, ...] = (StepKind.STOP, kind) if kind is StepKind.START else (kind,)
    plan = ScriptedOperatorPlan(seed=1, kinds=kinds)

    # The last step checks that a bare majority can write.
    result = build_run(replace(plan, kinds=(*plan.kinds, StepKind.MAJORITY))).play()

    assert result.steps_taken[kind]
    assert result.steps_taken[StepKind.MAJORITY]


def test_a_restore_drill_stays_partitioned_when_the_faults_end() -> None:
    """A restored copy would rightly halt if it reached the real servers before it had started."""
    plan = RunPlan(seed=337066040, servers=2, spares=2, operations=True, founded=True)
    steps = (2000023, 2000026, 2000027, 2000030)
    plan = replace(plan, faults="calm", seconds=59, kept_faults=steps, kept_requests=())
    drill = plan.step_schedule()[-1]
    assert (drill.kind, int(drill.at)) == (StepKind.DRILL, 58)

    assert build_run(plan).play().steps_taken[StepKind.DRILL]


def test_a_restored_chain_claims_no_decision_on_a_link_that_it_skipped() -> None:
    """The bootstrap proposal decided link 0, not the link that precedes the backup's position."""
    plan = ScriptedOperatorPlan(
        seed=1, kinds=(StepKind.RESTORE,), master=True, without=("master",), seconds=20
    )

    assert build_run(plan).play().steps_taken[StepKind.RESTORE]


@pytest.mark.release
@pytest.mark.parametrize(
    "bug_name, plan, error_pattern",
    [
        (
            "recovery is not saved",
            ScriptedOperatorPlan(seed=0, kinds=(StepKind.RECOVER,), storage="log"),
            "I8 .* after a restart it",
        ),
        (
            "alarm hears its own echo",
            ScriptedOperatorPlan(seed=0, kinds=(StepKind.LOAD,) * 2),
            "I12 .* gives up its vote",
        ),
        (
            "save counted too soon",
            ScriptedOperatorPlan(seed=3, kinds=(StepKind.LOAD,)),
            "I12 .* gives up its vote",
        ),
        (
            "founding does not listen first",
            ScriptedOperatorPlan(seed=0, kinds=(StepKind.WIPE,) * 3),
            "I1 .* founded a second chain",
        ),
        (
            "local addresses beat the chain's",
            ScriptedOperatorPlan(seed=0, kinds=(StepKind.MOVE,)),
            "I12 .*move.* is not complete",
        ),
        (
            "link too large to be sent",
            ScriptedOperatorPlan(
                seed=0, kinds=(StepKind.LARGE_VALUES,), variety=SMALL_LINKS_SWARM_SEED, rate=1.0
            ),
            "I12 ",
        ),
        ("own users' file wins", ScriptedOperatorPlan(seed=0, kinds=(StepKind.OLD_USERS,)), "I23 "),
        (
            "restore keeps its first users",
            ScriptedOperatorPlan(seed=15, kinds=(StepKind.OLD_USERS,)),
            "I23 ",
        ),
    ],
)
def test_a_bug_that_only_operator_steps_trigger_is_found(
    bug_name: str, plan: RunPlan, error_pattern: str
) -> None:
    """Most of these were real bugs that campaigns without an operator could not find."""

    def run_seeds() -> None:
        for seed in range(plan.seed, plan.seed + 12):
            build_run(replace(plan, seed=seed)).play()

    with INJECTED_BUGS[bug_name].injected(), pytest.raises(InvariantViolation, match=error_pattern):
        run_seeds()


def test_completing_a_bootstrap_for_other_initial_members_is_caught() -> None:
    """Wiped former members try to bootstrap a chain, each with a different list of servers."""
    plan = RunPlan(seed=2, spares=2, operations=True, faults="calm", rate=0.5)

    with INJECTED_BUGS["any founding is finished"].injected():
        assert "I6 QuorumsIntersect at link 0" in str(RandomRun(plan).violation())
    assert RandomRun(plan).violation() is None


def test_an_accidental_second_chain_halts_and_its_server_rejoins() -> None:
    """A wiped initial member bootstraps again if it reaches no peer in time."""
    run = build_run(ScriptedOperatorPlan(seed=1, rate=2.0))
    cluster = run.cluster

    def lose_first_disk() -> None:
        cluster.crash("A")
        cluster.wipe("A")
        cluster.partition("A", "BCD")
        cluster.start("A")

    cluster.time.call_at(25.0, lose_first_disk)
    cluster.time.call_at(30.0, cluster.heal)
    run.play()

    assert len(cluster.chains.by_name) == 2
    assert cluster.servers["A"].replica.chain_id == cluster.chains.current.name
    assert cluster.servers["A"].disk.life == 3  # It was wiped twice, and gave up its vote once.


@pytest.mark.parametrize("servers, keeps_old_state", [(3, True), (1, False)])
def test_a_spare_server_with_an_undetected_disk_rollback_can_be_added(
    servers: int, keeps_old_state: bool
) -> None:
    """The spare may keep its state only if the other servers have a quorum without it."""
    undetected_rollbacks = []
    for seed in range(6):
        run = build_run(
            ScriptedOperatorPlan(seed=seed, servers=servers, spares=1, founded=True, seconds=3.0)
        )
        cluster = run.cluster
        spare = run.plan.uids[-1]
        state = cluster.servers["A"].disk.state
        assert state is not None
        cluster.put_back(spare, replace(state, birth="earlier"))

        run.play()

        assert cluster.servers[spare].replica.is_member
        undetected_rollbacks.append(cluster.servers[spare].disk.has_undetected_rollback)
    assert any(undetected_rollbacks) == keeps_old_state


def test_a_server_rolled_back_to_a_replaced_incarnation_halts_and_rejoins_empty() -> None:
    """The peers restart too, so that they cannot detect the rollback."""
    run = build_run(ScriptedOperatorPlan(seed=1, servers=3, spares=0, founded=True, seconds=10.0))
    cluster = run.cluster
    disk_image = cluster.servers["A"].disk.recent_images[-1]

    def lose_disk() -> None:
        cluster.crash("A")
        cluster.wipe("A")
        cluster.start("A")

    def roll_back() -> None:
        for uid in "ABC":
            cluster.crash(uid)
        cluster.put_back("A", *disk_image)
        cluster.start()

    cluster.time.call_at(3.0, lose_disk)
    cluster.time.call_at(6.0, roll_back)
    run.play()

    assert cluster.servers["A"].replica.is_member
    assert cluster.servers["A"].disk.life == 3


@pytest.mark.parametrize("servers, is_permitted", [(2, True), (1, False)])
def test_no_reconfiguration_makes_a_majority_depend_on_a_rolled_back_disk(
    servers: int, is_permitted: bool
) -> None:
    run = RandomRun(RunPlan(seed=1, servers=servers, spares=1, founded=True))
    state = run.cluster.servers["A"].disk.state
    spare = run.plan.uids[-1]
    assert state is not None
    run.cluster.put_back(spare, replace(state, birth="earlier"))

    add = (MULTIPAXOS, "MEMBERS", "ADD", "0", spare, "spare:1", "spare:2")

    assert run.nemesis.permits(add) == is_permitted


@pytest.mark.parametrize("seed, master", [(1, False), (2, True)])
def test_random_operator_steps_break_no_invariant_under_faults(seed: int, master: bool) -> None:
    plan = RunPlan(seed=seed, master=master, spares=2, storage="log", operations=True, seconds=20)

    assert build_run(plan).play().steps_taken


def test_a_run_with_an_operator_is_deterministic_and_needs_no_real_components() -> None:
    """The real peer transport generates random nonces, which must not affect the trace."""
    plan = RunPlan(seed=3, spares=1, operations=True, seconds=10, traced=True)
    runs = [build_run(plan), build_run(plan), RandomRun(plan)]

    for run in runs:
        run.play()

    assert runs[0].cluster.trace.events == runs[1].cluster.trace.events


def test_kept_faults_also_selects_operator_steps() -> None:
    plan = RunPlan(seed=1, operations=True)
    second = plan.step_schedule()[1]

    assert replace(plan, kept_faults=(1, second.number)).step_schedule() == (second,)
    assert "--operations" in plan.command_line()


def test_an_operator_needs_a_cluster_that_makes_progress() -> None:
    with pytest.raises(PlanError, match="an operator needs"):
        RunPlan(seed=1, operations=True, without=("sync",))  # Lagging servers never catch up.


def test_campaigns_include_operator_runs_unless_the_storage_is_fixed() -> None:
    plans = [run.plan for run in all_runs(CampaignPlan(seed=1, runs=200)) if run.plan.operations]
    fixed_storage = CampaignPlan(seed=1, runs=200, settled=frozenset({"storage"}))

    assert 5 < len(plans) < 40
    assert all(plan.spares and plan.storage != "simulated" for plan in plans)
    assert not any(run.plan.operations for run in all_runs(fixed_storage))


def test_every_minimal_majority_is_sampled() -> None:
    cluster = SimulatedCluster("ABC", founded=True)

    majorities = {"".join(random_minimal_quorum(cluster, cluster.rng)) for _ in range(20)}

    assert majorities == {"AB", "AC", "BC"}


def test_a_majority_is_counted_in_the_latest_membership() -> None:
    cluster = SimulatedCluster("ABC", founded=True)
    cluster.start("B", "C")
    cluster.submit("B", (MULTIPAXOS, "MEMBERS", "REMOVE", "0", "C"))
    cluster.run_for(5)

    assert can_decide(cluster, "AB")
    assert not can_decide(cluster, "AC")


def test_links_chosen_in_one_save_are_checked_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sole member that admits a server chooses two links at once."""
    numbers: list[int] = []
    monkeypatch.setattr(
        ChainTimeChecker, "check_chosen", lambda _, number, *__, **___: numbers.append(number)
    )

    build_run(ScriptedOperatorPlan(seed=1, seconds=10.0, master=True, founded=True)).play()

    assert numbers
    assert numbers == sorted(numbers)
