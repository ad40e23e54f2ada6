"""Shrinking reduces a failing simulated run to a smaller run that violates the same invariant."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from multipaxos.instruments.cli.simulate_run import find_violation
from multipaxos.instruments.invariants.names import AGREEMENT, PROGRESS
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.shrink import Shrinker
from multipaxos.instruments.simulation.plan import RunPlan

VIOLATION = InvariantViolation(AGREEMENT, link=1, explanation="A and B")


def fails_if(
    condition: Callable[[RunPlan], bool], name: str = AGREEMENT
) -> Callable[[RunPlan], InvariantViolation | None]:
    """Return a fake runner that reports a violation for each plan that meets *condition*."""
    return lambda plan: InvariantViolation(name, 1, "") if condition(plan) else None


def shrink(plan: RunPlan, violation: InvariantViolation, **options: Any) -> RunPlan:
    return Shrinker(plan, violation.name, **options).shrink()


def fault_and_request_numbers(plan: RunPlan) -> tuple[set[int], set[int]]:
    """Return the faults and the requests of *plan*, by number."""
    return (
        {fault.number for fault in plan.fault_schedule()},
        {request.number for request in plan.request_schedule()},
    )


def test_shrinking_keeps_only_what_the_violation_needs() -> None:
    """Shrinking stops at three servers, although two would also fail."""
    plan = RunPlan(seed=1, faults="cruel", servers=5, clients=6)
    smallest = shrink(
        plan,
        VIOLATION,
        run_plan=fails_if(
            lambda plan: (
                {2, 9} <= fault_and_request_numbers(plan)[0]
                and {3} <= fault_and_request_numbers(plan)[1]
                and plan.servers >= 2
            )
        ),
    )

    assert smallest.kept_faults == (2, 9)
    assert smallest.kept_requests == (3,)
    # A `founded` cluster starts already bootstrapped.
    assert (smallest.servers, smallest.clients, smallest.founded) == (3, 1, True)
    assert smallest.seconds < 15
    assert {"loss", "duplication"} & set(smallest.switched_off)


def test_a_timing_dependent_violation_is_shrunk() -> None:
    # A key-value store under 100 requests per second.
    plan = RunPlan(seed=2, state="dictionary", focus="service", seconds=1, rate=100)

    def reproduces(candidate: RunPlan) -> bool:
        timing = Random(f"{candidate.rate}/{candidate.kept_requests}").random()
        return {10, 50} <= fault_and_request_numbers(candidate)[1] and timing < 0.2

    assert len(shrink(plan, VIOLATION, run_plan=fails_if(reproduces)).request_schedule()) <= 4


def test_a_smaller_run_that_raises_an_exception_is_rejected() -> None:
    """A user's protocol extension may refer to a server that a smaller cluster lacks."""

    def run_plan(candidate: RunPlan) -> InvariantViolation | None:
        if candidate.servers < 3:
            raise KeyError("C")
        return VIOLATION

    assert shrink(RunPlan(seed=1, servers=5), VIOLATION, run_plan=run_plan).servers == 3


def test_a_smaller_run_that_violates_another_invariant_is_rejected() -> None:
    plan = RunPlan(seed=1)

    smallest = shrink(
        plan,
        VIOLATION,
        run_plan=lambda candidate: (
            VIOLATION if candidate.seconds == 60 else InvariantViolation(PROGRESS, None, "")
        ),
    )

    assert smallest.seconds == 60


@pytest.mark.parametrize("attempts_max", [0, 1, 17])
def test_the_number_of_attempts_is_bounded(attempts_max: int) -> None:
    tried_plans: list[RunPlan] = []
    reported_attempts: list[int] = []

    def run_plan(plan: RunPlan) -> InvariantViolation | None:
        tried_plans.append(plan)
        return VIOLATION if len(tried_plans) % 2 else None

    shrink(
        RunPlan(seed=1),
        VIOLATION,
        run_plan=run_plan,
        attempts_max=attempts_max,
        on_attempt=lambda attempts, _: reported_attempts.append(attempts),
    )

    assert len(tried_plans) <= attempts_max
    assert reported_attempts == list(range(len(tried_plans)))


def test_a_real_violation_shrinks_to_a_readable_run() -> None:
    plan = RunPlan(seed=4, bug="forgotten-promise", faults="rough")
    seeds = (RunPlan(seed=seed, bug="forgotten-promise") for seed in range(30))
    plan, violation = next((p, v) for p in seeds if (v := find_violation(p)) is not None)

    smallest = shrink(plan, violation, run_plan=find_violation)

    reproduced = find_violation(smallest)
    assert reproduced is not None
    assert reproduced.name == violation.name
    assert str(reproduced) == str(find_violation(smallest))
    assert len(smallest.fault_schedule()) < len(plan.fault_schedule()) / 3
    assert len(smallest.request_schedule()) < len(plan.request_schedule()) / 3
