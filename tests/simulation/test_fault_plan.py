"""Fault plans: the fault probabilities of a simulated run, generated from a seed and a level."""

import pytest

from multipaxos.instruments.simulation.nemesis.fault_plan import (
    FAULT_LEVELS,
    SWITCHABLE_FAULTS,
    FaultKind,
    FaultPlan,
    PermanentFailure,
    random_fault_plan,
)
from multipaxos.instruments.simulation.nemesis.schedule import generate_faults
from multipaxos.instruments.simulation.network import CALM, NONE, DelayLaw

SEEDS = range(200)


def test_level_none_has_a_constant_delay() -> None:
    assert random_fault_plan(1, "none") == FaultPlan(network=NONE)
    assert NONE.delay_seconds_min == NONE.delay_seconds_max


def test_level_calm_has_random_delays_and_no_faults() -> None:
    assert random_fault_plan(1, "calm") == FaultPlan(network=CALM)
    assert (CALM.loss, CALM.duplication, CALM.detour) == (0, 0, 0)


@pytest.mark.parametrize("level", ["rough", "cruel"])
def test_every_fault_is_enabled_by_some_seeds_but_not_all(level: str) -> None:
    plans = [random_fault_plan(seed, level) for seed in SEEDS]

    for kind in FaultKind:
        assert 0 < sum(kind in plan.probabilities for plan in plans) < len(plans)
    for network_fault in ("loss", "duplication", "detour"):
        assert 0 < sum(getattr(plan.network, network_fault) > 0 for plan in plans) < len(plans)
    assert {plan.network.law for plan in plans} == set(DelayLaw)
    assert {plan.permanent_failure for plan in plans} == {
        PermanentFailure.NONE,
        PermanentFailure.DEAD,
        PermanentFailure.CUT_OFF,
    }


def test_level_cruel_has_more_faults_than_level_rough() -> None:

    def total_probability(level: str) -> float:
        return sum(sum(random_fault_plan(seed, level).probabilities.values()) for seed in SEEDS)

    assert total_probability("cruel") > 2 * total_probability("rough")


@pytest.mark.parametrize("level", FAULT_LEVELS)
def test_a_plan_is_described_before_the_run(level: str) -> None:
    plan = random_fault_plan(7, level)

    description = "\n".join(plan.describe())

    assert "delays: " in description
    for kind, probability in plan.probabilities.items():
        assert f"{kind} {probability:.1%}" in description
    if plan.network.loss:
        assert f"{plan.network.loss:.1%} lost" in description


def test_printed_probabilities_are_exact() -> None:
    for seed in SEEDS:
        for probability in random_fault_plan(seed, "cruel").probabilities.values():
            assert probability == round(probability, 3)


def test_switching_off_all_switchable_faults_leaves_a_reliable_network() -> None:
    plan = next(
        plan
        for plan in (random_fault_plan(seed, "cruel") for seed in SEEDS)
        if plan.network.loss
        and plan.network.detour
        and plan.permanent_failure is PermanentFailure.DEAD
    )
    # `without` switches off the faults that have no entry in `probabilities`.
    off = plan.without(*SWITCHABLE_FAULTS)

    assert (off.network.loss, off.network.duplication, off.network.detour) == (0, 0, 0)
    assert off.network.law is DelayLaw.UNIFORM
    assert (off.clock_error, off.permanent_failure) == (0.0, PermanentFailure.NONE)
    assert off.probabilities == plan.probabilities
    assert plan.without("loss").network.detour == plan.network.detour


def test_a_shorter_fault_schedule_is_a_prefix_of_a_longer_one() -> None:
    """Faults must keep their numbers when a failing run is shortened."""
    plan = random_fault_plan(3, "cruel")

    long = generate_faults(3, plan, 60.0)
    short = generate_faults(3, plan, 20.5)

    assert short == long[: len(short)]
    assert [fault.number for fault in long] == list(range(1, len(long) + 1))
    assert all(fault.at < 20.5 for fault in short)
    assert [fault.at for fault in long] == sorted(fault.at for fault in long)


def test_fault_kinds_are_sampled_independently() -> None:
    plan = FaultPlan(probabilities=dict.fromkeys(FaultKind, 0.2))
    fewer = FaultPlan(probabilities=dict.fromkeys([FaultKind.CRASH, FaultKind.PAUSE], 0.2))

    times = {(fault.kind, fault.at) for fault in generate_faults(1, plan, 60.0)}

    faults = generate_faults(1, fewer, 60.0)
    assert len(faults) > 10
    assert {(fault.kind, fault.at) for fault in faults} <= times


def test_fault_probabilities_are_per_second() -> None:
    plan = FaultPlan(probabilities={FaultKind.CRASH: 0.1})

    assert 70 < len(generate_faults(1, plan, 1000.0)) < 130


@pytest.mark.parametrize("servers", range(1, 10))
def test_a_fault_fits_clusters_of_every_size(servers: int) -> None:
    uids = tuple("ABCDEFGHI"[:servers])
    targets = set()
    for fault in generate_faults(1, FaultPlan(probabilities=dict.fromkeys(FaultKind, 0.5)), 100.0):
        targets.add(fault.target(uids))
        assert fault.target(uids) in fault.target_side(uids)
        if servers > 1:
            assert fault.other_server(uids) != fault.target(uids)
        if servers > 2:
            left, right = fault.bridge_sides(uids)
            assert left
            assert right
            assert {*left, *right, fault.target(uids)} == set(uids)
            assert len(left) + len(right) == servers - 1
    assert targets == set(uids)
