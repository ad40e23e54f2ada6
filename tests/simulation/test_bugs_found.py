"""Random runs find the bugs, and never the correct servers: a test of the simulator's checkers."""

from dataclasses import replace

import pytest

from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.seeds import FIRST_SEEDS
from multipaxos.instruments.invariants.names import STEPS_ALLOWED
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun

SEEDS_MAX = 80
RARE_BUGS = {"lease-from-learning", "no-second-look"}
"""Hundreds of runs may pass before one shows these: tests/simulation/test_scripted_bugs.py does."""

FINDABLE_BUGS = [
    pytest.param(bug, id=bug.name)
    for bug in BUGS.values()
    if not bug.not_simulated and bug.name not in RARE_BUGS
]


HIGH_REQUEST_RATE_BUGS = {"read-past-a-link"}
"""With so many requests a run of ten seconds is enough."""


def plan_for_bug(bug: Bug) -> RunPlan:
    """Return the runs that show *bug* soon."""
    plan = RunPlan(seed=0, master=bug.master, bug=bug.name, **bug.plan)  # type: ignore[arg-type]
    return replace(plan, seconds=10) if bug.name in HIGH_REQUEST_RATE_BUGS else plan


def find_violation(plan: RunPlan) -> tuple[InvariantViolation, float] | None:
    """Return what a run of *plan* violates, and after how many seconds."""
    run = RandomRun(plan)
    try:
        run.play()
    except InvariantViolation as violation:
        return violation, run.cluster.time.now
    return None


MACHINE_INDEPENDENT_BUGS = (
    "retry-without-id",
    "read-from-anybody",
    "read-past-a-link",
    "lease-not-caught-up",
    "own-value",
)
"""Bugs that spoil what clients are told; and one of the protocol itself."""

AUCTION_MACHINE = "tests.simulation.machines:Bids"
FIRST_SEEDS_BY_MACHINE = {
    ("read-from-anybody", AUCTION_MACHINE): 75,
    ("lease-not-caught-up", AUCTION_MACHINE): 22,
    ("lease-not-caught-up", "dictionary"): 22,
    ("retry-without-id", "dictionary"): 9,
    ("retry-without-id", AUCTION_MACHINE): 9,
    ("read-from-anybody", "dictionary"): 2,
    ("read-past-a-link", "dictionary"): 6,
}
"""
Like FIRST_SEEDS, but for runs that replicate something else than the bug's plan says.

The search begins there, and tries up to SEEDS runs. So if a change of the workload makes a seed
stale, the test only takes longer.
"""


# Bids only rise, and most change nothing: hardly a read there shows that it is one link too old.
BUGS_AND_MACHINES = [
    (name, state)
    for name in MACHINE_INDEPENDENT_BUGS
    for state in ("dictionary", AUCTION_MACHINE)
    if (name, state) != ("read-past-a-link", AUCTION_MACHINE)
]


@pytest.mark.parametrize("name, state", BUGS_AND_MACHINES)
def test_random_runs_find_a_bug_with_any_state_machine(name: str, state: str) -> None:
    """The judges know no commands: they ask the state machine."""
    plan = replace(plan_for_bug(BUGS[name]), state=state)

    first_seed = FIRST_SEEDS_BY_MACHINE.get((name, state), 0)
    results = (
        find_violation(replace(plan, seed=seed))
        for seed in range(first_seed, first_seed + SEEDS_MAX)
    )

    violated = next(filter(None, results), None)
    assert violated is not None
    assert violated[0].name in (*BUGS[name].breaks, STEPS_ALLOWED)


@pytest.mark.parametrize("bug", FINDABLE_BUGS)
def test_random_runs_find_each_bug_within_a_few_seeds(bug: Bug) -> None:
    """It breaks a rule, or an invariant that it is said to; as long a run without it, none."""
    plan = plan_for_bug(bug)
    first_seed = FIRST_SEEDS.get(bug.name, 0)
    for seed in range(first_seed, first_seed + SEEDS_MAX):
        violated = find_violation(replace(plan, seed=seed))
        if violated is not None:
            break
    else:
        pytest.fail(f"{SEEDS_MAX} runs did not find it")

    violation, seconds = violated
    assert violation.name in (*bug.breaks, STEPS_ALLOWED)
    plan_without_bug = replace(plan, seed=seed, bug=None, seconds=min(plan.seconds, seconds))
    assert find_violation(plan_without_bug) is None
