"""Shrinking: a smaller run that violates the same invariant, found with bounded effort."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from multipaxos.instruments.cli.simulate_run import play_plan
from multipaxos.instruments.invariants.names import AGREEMENT, PROGRESS
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.shrink import Shrinking
from multipaxos.instruments.simulation.plan import RunPlan

VIOLATION = InvariantViolation(AGREEMENT, 1, "A and B")


def fails_if(
    condition: Callable[[RunPlan], bool], name: str = AGREEMENT
) -> Callable[[RunPlan], InvariantViolation | None]:
    """Return what plays a plan by looking at it."""
    return lambda plan: InvariantViolation(name, 1, "") if condition(plan) else None


def shrink(plan: RunPlan, violation: InvariantViolation, **options: Any) -> RunPlan:
    """Return the smallest plan that is found."""
    return Shrinking(plan, violation.name, **options).smallest()


def numbers(plan: RunPlan) -> tuple[set[int], set[int]]:
    """Return the faults and the requests of *plan*, by number."""
    return (
        {fault.number for fault in plan.fault_schedule()},
        {request.number for request in plan.request_schedule()},
    )


def test_only_what_is_needed_is_left() -> None:
    """Two faults of many, one request, few seconds, and three servers although two would fail."""
    plan = RunPlan(seed=1, faults="cruel", servers=5, clients=6)
    smallest = shrink(
        plan,
        VIOLATION,
        play=fails_if(
            lambda plan: (
                {2, 9} <= numbers(plan)[0] and {3} <= numbers(plan)[1] and plan.servers >= 2
            )
        ),
    )

    assert smallest.kept_faults == (2, 9)
    assert smallest.kept_requests == (3,)
    assert (smallest.servers, smallest.clients, smallest.founded) == (3, 1, True)
    assert smallest.seconds < 15
    assert {"loss", "duplication"} & set(smallest.switched_off)


def test_a_race_is_shrunk_although_it_needs_luck() -> None:
    """It needs two requests of different kinds, and then shows with one timing in five."""
    plan = RunPlan(seed=1, state="dictionary", focus="service", seconds=1, rate=100)

    def shows(candidate: RunPlan) -> bool:
        timing = Random(f"{candidate.rate}/{candidate.kept_requests}").random()
        return {10, 50} <= numbers(candidate)[1] and timing < 0.2

    assert len(shrink(plan, VIOLATION, play=fails_if(shows)).request_schedule()) <= 4


def test_a_smaller_run_that_fails_otherwise_does_not_count() -> None:
    """A strategy of somebody's own may name a server that a smaller cluster lacks."""

    def play(candidate: RunPlan) -> InvariantViolation | None:
        if candidate.servers < 3:
            raise KeyError("C")
        return VIOLATION

    assert shrink(RunPlan(seed=1, servers=5), VIOLATION, play=play).servers == 3


def test_another_violation_does_not_count() -> None:
    """A smaller run that breaks something else tells nothing of this one."""
    plan = RunPlan(seed=1)

    smallest = shrink(
        plan,
        VIOLATION,
        play=lambda candidate: (
            VIOLATION if candidate.seconds == 60 else InvariantViolation(PROGRESS, None, "")
        ),
    )

    assert smallest.seconds == 60


@pytest.mark.parametrize("attempts_max", [0, 1, 17])
def test_the_effort_is_bounded(attempts_max: int) -> None:
    """However much could still be left out; who waits is told of each attempt."""
    played: list[RunPlan] = []
    told: list[int] = []

    def play(plan: RunPlan) -> InvariantViolation | None:
        played.append(plan)
        return VIOLATION if len(played) % 2 else None

    shrink(
        RunPlan(seed=1),
        VIOLATION,
        play=play,
        attempts_max=attempts_max,
        on_attempt=lambda attempts, _: told.append(attempts),
    )

    assert len(played) <= attempts_max
    assert told == list(range(len(played)))


def test_a_real_violation_shrinks_to_a_readable_run() -> None:
    """The shrunk run violates the same invariant, each time that it is played."""
    plan = RunPlan(seed=4, bug="forgotten-promise", faults="rough")
    seeds = (RunPlan(seed=seed, bug="forgotten-promise") for seed in range(30))
    plan, violation = next((p, v) for p in seeds if (v := play_plan(p)) is not None)

    smallest = shrink(plan, violation, play=play_plan)

    again = play_plan(smallest)
    assert again is not None
    assert again.name == violation.name
    assert str(again) == str(play_plan(smallest))
    assert len(smallest.fault_schedule()) < len(plan.fault_schedule()) / 3
    assert len(smallest.request_schedule()) < len(plan.request_schedule()) / 3
