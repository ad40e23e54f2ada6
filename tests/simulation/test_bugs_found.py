"""Random runs find the bugs, and never the correct servers: a test of the simulator's checkers."""

from dataclasses import replace

import pytest

from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.seeds import FIRST_SEEDS
from multipaxos.instruments.invariants.names import STEPS_ALLOWED
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun

SEEDS = 80
RARE = {"lease-from-learning", "no-second-look"}
"""Hundreds of runs may pass before one shows these: tests/simulation/test_planted_bugs.py does."""

FOUND = [
    pytest.param(bug, id=bug.name)
    for bug in BUGS.values()
    if not bug.not_simulated and bug.name not in RARE
]


BUSY = {"read-past-a-link"}
"""With so many requests a run of ten seconds is enough."""


def plan_of(bug: Bug) -> RunPlan:
    """Return the runs that show *bug* soon."""
    plan = RunPlan(seed=0, master=bug.master, bug=bug.name, **bug.plan)  # type: ignore[arg-type]
    return replace(plan, seconds=10) if bug.name in BUSY else plan


def violation_of(plan: RunPlan) -> tuple[InvariantViolation, float] | None:
    """Return what a run of *plan* violates, and after how many seconds."""
    run = RandomRun(plan)
    try:
        run.play()
    except InvariantViolation as violation:
        return violation, run.cluster.time.now
    return None


OF_ANY_STATE = (
    "retry-without-id",
    "read-from-anybody",
    "read-past-a-link",
    "lease-not-caught-up",
    "own-value",
)
"""Bugs that spoil what clients are told; and one of the protocol itself."""

BIDS = "tests.simulation.machines:Bids"
SEEN_BEFORE = {
    ("read-from-anybody", BIDS): 75,
    ("lease-not-caught-up", BIDS): 22,
    ("lease-not-caught-up", "dictionary"): 22,
    ("retry-without-id", "dictionary"): 9,
    ("retry-without-id", BIDS): 9,
    ("read-from-anybody", "dictionary"): 2,
    ("read-past-a-link", "dictionary"): 6,
}
"""
Like FIRST_SEEDS, but for runs that replicate something else than the bug's plan says.

The search begins there, and tries up to SEEDS runs. So if a change of the workload makes a seed
stale, the test only takes longer.
"""


# Bids only rise, and most change nothing: hardly a read there shows that it is one link too old.
REPLICATED = [
    (name, state)
    for name in OF_ANY_STATE
    for state in ("dictionary", BIDS)
    if (name, state) != ("read-past-a-link", BIDS)
]


@pytest.mark.parametrize("name, state", REPLICATED)
def test_seeds_find_a_bug_whatever_is_replicated(name: str, state: str) -> None:
    """The judges know no commands: they ask the state machine."""
    plan = replace(plan_of(BUGS[name]), state=state)

    first = SEEN_BEFORE.get((name, state), 0)
    found = (violation_of(replace(plan, seed=seed)) for seed in range(first, first + SEEDS))

    violated = next(filter(None, found), None)
    assert violated is not None
    assert violated[0].name in (*BUGS[name].breaks, STEPS_ALLOWED)


@pytest.mark.parametrize("bug", FOUND)
def test_seeds_find_a_bug_soon(bug: Bug) -> None:
    """It breaks a rule, or an invariant that it is said to; as long a run without it, none."""
    plan = plan_of(bug)
    first = FIRST_SEEDS.get(bug.name, 0)
    for seed in range(first, first + SEEDS):
        violated = violation_of(replace(plan, seed=seed))
        if violated is not None:
            break
    else:
        pytest.fail(f"{SEEDS} runs did not find it")

    violation, seconds = violated
    assert violation.name in (*bug.breaks, STEPS_ALLOWED)
    right = replace(plan, seed=seed, bug=None, seconds=min(plan.seconds, seconds))
    assert violation_of(right) is None
