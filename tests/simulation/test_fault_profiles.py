"""Fault profiles: simulated runs that concentrate load and faults on one part of the protocol."""

from dataclasses import replace
from random import Random

import pytest
from tests.simulation.campaigns import all_runs
from tests.simulation.injected_bugs import INJECTED_BUGS, Method, method_patcher

from composable_paxos import Accepted, Promise
from multipaxos.chain.effects import Save
from multipaxos.composition import strategy_names
from multipaxos.instruments.diagram.matching import match_messages
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.campaigns.guided_search import FIRST_GENERATION_SIZE
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.delayed_duplicates import DelayedDuplicates
from multipaxos.instruments.simulation.nemesis.fault_plan import SWITCHABLE_FAULTS, FaultKind
from multipaxos.instruments.simulation.nemesis.fault_profiles import FAULT_PROFILES
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import Fault, random_fault
from multipaxos.instruments.simulation.nemesis.triggers import Trigger, TriggerCondition
from multipaxos.instruments.simulation.network import NONE, MessageFaults
from multipaxos.instruments.simulation.plan import PlanError, RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.runtime.driver import Driver

ON_FIRST_ACCEPT = TriggerCondition(Trigger.ACCEPTS, count=1, targets_source=True)


def plan_with_profile(profile: str, seed: int, **changes: object) -> RunPlan:
    """Return the plan that a campaign would use for *profile*."""
    arguments = {
        "master": True,
        "founded": True,
        **FAULT_PROFILES[profile].plan_overrides,
        **changes,
    }
    return RunPlan(seed=seed, focus=profile, **arguments)


def violated_invariant(plan: RunPlan) -> str | None:
    """Return the invariant that a run of *plan* breaks without an audit."""
    try:
        RandomRun(plan, audited=False).play()
    except InvariantViolation as violation:
        return violation.name
    return None


def brief_fault(kind: FaultKind) -> Fault:
    """Return a fault that ON_FIRST_ACCEPT triggers without delay, and that lasts a millisecond."""
    fault = random_fault(
        Random(1), at=0.0, kind=kind, outage_seconds_max=1.0, condition=ON_FIRST_ACCEPT
    )
    return replace(fault, seconds=0.001)


@pytest.mark.release
@pytest.mark.parametrize(
    "name, focus, invariant, first_seed",
    [
        ("snapshots mixed by the sender", "transfers", "I9", 50),
        ("snapshots mixed by the receiver", "transfers", "I9", 6),
        # "parts" is the chunked transfer of snapshots.
        ("one server without parts", "transfers", "I12", 13),
        ("lease respected from the bid", "elections", "I10", 29),
        ("acceptance without a value", "rounds", "I10", 2),
        ("forward never repeated", "rounds", "I12", 0),
        ("deciding save in the background", "collections", "I7", 0),
    ],
)
def test_a_fault_profile_exposes_an_injected_bug_without_an_audit(
    name: str, focus: str, invariant: str, first_seed: int
) -> None:
    injected_bug = INJECTED_BUGS[name]
    plans = (
        plan_with_profile(focus, seed, bug=injected_bug.bug)
        for seed in range(first_seed, first_seed + 99)
    )

    with injected_bug.injected():
        failing = next(
            p for p in plans if (violated_invariant(p) or "").startswith(f"{invariant} ")
        )

    assert violated_invariant(replace(failing, bug=None)) is None


@pytest.mark.no_coverage
@pytest.mark.parametrize("name", ["fast path learns a stale vote", "promise taken for a vote"])
def test_an_ordinary_campaign_finds_a_stale_vote_that_is_learned(name: str) -> None:
    runs = all_runs(CampaignPlan(seed=1, runs=FIRST_GENERATION_SIZE, has_service=False))
    plans = [run.plan for run in runs if run.plan.fault_plan().stale_vote_probability]

    with INJECTED_BUGS[name].injected():
        failing = next(plan for plan in plans if RandomRun(plan).violation())

    assert RandomRun(failing).violation() is None


def test_servers_without_a_master_save_slow_links_in_the_background() -> None:
    have_learned = set()

    def record_slow_save(original: Method, driver: Driver, save: Save) -> bool:
        if is_slow := original(driver, save):
            have_learned.add(bool(save.decided))
        return is_slow

    with method_patcher(Driver, "_is_for_slow_link", record_slow_save)():
        assert RandomRun(plan_with_profile("applying", 0, master=False)).violation() is None

    assert have_learned == {False, True}


def test_a_campaign_assigns_fault_profiles_unless_length_or_level_is_fixed() -> None:
    plan = CampaignPlan(seed=1, runs=200, has_service=False)
    with_profile = [run.plan for run in all_runs(plan) if run.plan.focus is not None]

    assert 60 < len(with_profile) < 100
    assert {run_plan.focus for run_plan in with_profile} == {
        name for name in FAULT_PROFILES if FAULT_PROFILES[name].weight
    }
    assert {run_plan.faults for run_plan in with_profile} == {"rough"}
    assert all(
        "master" in run_plan.strategies
        for run_plan in with_profile
        if run_plan.focus == "elections"
    )
    for fixed in (replace(plan, settled=frozenset({"seconds"})), replace(plan, levels=("calm",))):
        assert not any(run.plan.focus for run in all_runs(fixed))


def test_a_fault_profile_is_described_and_its_faults_can_be_switched_off() -> None:
    plan = plan_with_profile("rounds", 1)
    no_faults = MessageFaults(
        loss=0.0, duplication=0.0, detour=0.0, congested_fraction=0.0, detour_seconds_max=0.05
    )

    assert plan.command_line().endswith("--focus rounds")
    assert any("jammed" in line for line in plan.fault_plan().describe())  # Congestion.
    assert {
        *replace(plan, switched_off=SWITCHABLE_FAULTS).fault_plan().network.hindrances.values()
    } == {no_faults}
    assert not replace(plan, faults="calm").fault_plan().network.hindrances
    with pytest.raises(PlanError, match="one of transfers, elections, rounds"):
        replace(plan, focus="all")


def test_congestion_delays_all_messages_of_one_type_together() -> None:
    congestion = MessageFaults(
        loss=0.0, duplication=0.0, detour=0.0, congested_fraction=1.0, detour_seconds_max=0.5
    )
    cluster = SimulatedCluster(
        founded=True, weather=replace(NONE, hindrances={Promise: congestion})
    )
    cluster.start()

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.9)

    events = cluster.trace.events
    late = [
        (match.message["type"], round(events[match.ended].seconds, 9))
        for match in match_messages(events)
        if match.sent
        and match.ended
        and events[match.ended].seconds - events[match.sent].seconds > 0.002
    ]
    assert [kind for kind, _ in late] == ["Promise", "Promise"]
    assert late[0] == late[1]


def test_old_votes_arrive_again_when_another_round_begins() -> None:
    cluster = SimulatedCluster(strategies=strategy_names(master=False), founded=True, weather=NONE)
    cluster.watch(DelayedDuplicates(cluster, delay_seconds_max=0.0, until=9.0))
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.0035)
    cluster.crash("A")
    cluster.run_for(0.1)

    cluster.start("A")
    cluster.submit("A", ("SET", "y"))
    cluster.run_until(lambda: cluster.servers["A"].replica.paxos.wish is not None, limit_seconds=1)

    votes = [
        envelope.message for envelope in cluster.network.under_way() if envelope.receiver == "A"
    ]
    assert {vote.acceptor for vote in votes if isinstance(vote, Accepted)} == {"B", "C"}


def test_a_server_restarts_after_a_crash_in_a_much_later_save() -> None:
    cluster = SimulatedCluster(founded=True)
    nemesis = Nemesis(cluster, [brief_fault(FaultKind.CRASH_IN_SAVE)])
    cluster.start()
    nemesis.on_trigger("B", ON_FIRST_ACCEPT)
    cluster.run_for(1)

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.1)

    assert cluster.servers["B"].up
    assert cluster.servers["B"].starts == 2


def test_a_triggered_disk_rollback_undoes_only_the_last_votes() -> None:
    cluster = SimulatedCluster(founded=True)
    nemesis = Nemesis(cluster, [brief_fault(FaultKind.LOST_DISK)])
    cluster.start()
    for value in "xyz":
        cluster.submit("A", ("SET", value))
        cluster.run_for(0.1)
    cluster.run_for(cluster.settings.compare_seconds)  # The servers exchange state digests.

    nemesis.on_trigger("A", ON_FIRST_ACCEPT)
    cluster.run_for(0.0)

    rolled_back_state = cluster.servers["A"].disk.state
    assert rolled_back_state is not None
    assert rolled_back_state.instance == 3
    cluster.run_for(1)
    assert cluster.servers["A"].replica.birth != rolled_back_state.birth
