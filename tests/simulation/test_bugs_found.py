"""
Tests that randomized simulations find each deliberate bug, and report nothing without the bug.

A bug must violate an invariant that it declares (``breaks``), or ``STEPS_ALLOWED``, the check
against the formal specification.
"""

from dataclasses import replace

import pytest

from multipaxos.instruments.bugs import BUGS, Bug, find_bug
from multipaxos.instruments.bugs.seeds import FIRST_SEED_BY_BUG
from multipaxos.instruments.invariants.names import STEPS_ALLOWED
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun

SEEDS_MAX = 80
RARE_BUGS = {"lease-from-learning"}
"""These may take hundreds of runs to find, so test_scripted_bugs.py covers them."""

FINDABLE_BUGS = [
    pytest.param(bug, id=bug.name)
    for bug in BUGS.values()
    if not bug.not_simulated and bug.name not in RARE_BUGS
]


HIGH_REQUEST_RATE_BUGS = {"read-past-a-link"}
"""The plans of these bugs send enough requests in ten seconds."""


def plan_for_bug(bug: Bug) -> RunPlan:
    """Return a plan whose runs find *bug* quickly."""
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


@pytest.mark.release
def test_a_read_that_gets_a_new_timestamp_is_recognized_in_its_link() -> None:
    """In this run, the time of day jumps while an XINFO waits to be proposed."""
    plan = RunPlan(
        seed=6,
        master=True,
        seconds=2.0,
        faults="rough",
        state="dictionary",
        focus="groups",
        founded=True,
        rate=100.0,
    )

    assert find_violation(plan) is None


MACHINE_INDEPENDENT_BUGS = (
    "retry-without-id",
    "read-from-anybody",
    "read-past-a-link",
    "lease-not-caught-up",
    "own-value",
)
"""Bugs that corrupt the replies to clients, and one bug in Paxos itself."""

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
Like FIRST_SEED_BY_BUG, but for a state machine other than the one in the bug's plan.

The search begins at this seed, and tries up to SEEDS_MAX runs. So if a change of the workload makes
a seed stale, the test only takes longer.
"""


# Most bids change nothing, so a read that is one link stale rarely shows in an auction.
BUGS_AND_MACHINES = [
    (name, state)
    for name in MACHINE_INDEPENDENT_BUGS
    for state in ("dictionary", AUCTION_MACHINE)
    if (name, state) != ("read-past-a-link", AUCTION_MACHINE)
]


@pytest.mark.parametrize("name, state", BUGS_AND_MACHINES)
def test_random_runs_find_a_bug_with_any_state_machine(name: str, state: str) -> None:
    plan = replace(plan_for_bug(BUGS[name]), state=state)

    first_seed = FIRST_SEEDS_BY_MACHINE.get((name, state), 0)
    results = (
        find_violation(replace(plan, seed=seed))
        for seed in range(first_seed, first_seed + SEEDS_MAX)
    )

    violated = next(filter(None, results), None)
    assert violated is not None
    assert violated[0].name in (*BUGS[name].breaks, STEPS_ALLOWED)


@pytest.mark.release
@pytest.mark.parametrize("bug", FINDABLE_BUGS)
def test_random_runs_find_each_bug_within_a_few_seeds(bug: Bug) -> None:
    plan = plan_for_bug(bug)
    first_seed = FIRST_SEED_BY_BUG.get(bug.name, 0)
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


@pytest.mark.slow
def test_no_stale_read_is_provoked_for_a_link_whose_deciding_vote_is_not_saved_yet() -> None:
    """In this run, a disk stalls while a server has learned a link only in its memory."""
    plan = replace(plan_for_bug(find_bug("group-read-as-read")), seed=5)

    found = find_violation(plan)

    assert found is None or found[0].name in find_bug("group-read-as-read").breaks
