"""Coverage-guided search in a campaign."""

import json
from itertools import chain
from random import Random

from tests.simulation.campaigns import all_runs

from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan, Combination
from multipaxos.instruments.simulation.campaigns.guided_search import (
    COPIED_FIELD_GROUPS,
    EXAMPLES_MAX,
    FIRST_GENERATION_SIZE,
    MESSAGES_MAX,
    GuidedSearch,
    generation_of,
)
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.rare_states import RareState

# has_service=False simulates only the protocol, without Redis clients.
PLAN = CampaignPlan(seed=1, runs=300, has_service=False)
RARE_STATE = RareState.NEWER_SNAPSHOT  # A newer snapshot arrives during a chunked transfer.
# `sessions` limits the clients remembered for deduplication, and `state` is the state machine.
UNUSUAL_PLAN = RunPlan(seed=0, servers=5, faults="cruel", variety=7, sessions=2, state="dictionary")


def copied_fields(plan: RunPlan) -> list[tuple[object, ...]]:
    """Return the groups of values that a guided run may copy from *plan*."""
    return [tuple(getattr(plan, name) for name in names) for names in COPIED_FIELD_GROUPS]


def search_with_one_run(number: int = 3) -> GuidedSearch:
    """Return a search that has recorded a single run, which reached RARE_STATE."""
    search = GuidedSearch()
    search.record_run(number, UNUSUAL_PLAN, [RARE_STATE], messages=100)
    return search


def test_half_of_the_runs_resemble_one_that_reached_a_rare_state() -> None:
    search = search_with_one_run()
    numbers = range(FIRST_GENERATION_SIZE, 300)
    guided = [PLAN.plan_run(number, search) for number in numbers]
    unguided = [PLAN.plan_run(number) for number in numbers]

    matching_groups = [
        sum(
            a == b
            for a, b in zip(copied_fields(run.plan), copied_fields(UNUSUAL_PLAN), strict=True)
        )
        for run in guided
    ]
    similar_runs = sum(count >= len(COPIED_FIELD_GROUPS) - 3 for count in matching_groups)
    assert 0.35 < similar_runs / len(guided) < 0.65
    assert [run.plan.seed for run in guided] == [run.plan.seed for run in unguided]
    for run in guided:
        # `without` lists disabled features. With `operations`, a simulated operator follows the
        # manual's procedures, such as restoring a backup.
        combination = Combination(
            servers=run.plan.servers, master=run.plan.master, without=run.plan.without
        )
        assert run.combination == ("with an operator" if run.plan.operations else combination.name)


def test_a_run_is_guided_only_by_earlier_generations() -> None:
    """The search must not depend on the order in which parallel runs finish."""
    late = search_with_one_run(number=FIRST_GENERATION_SIZE)

    first, *later = PLAN.generations(late)

    assert list(first) == list(all_runs(PLAN))[:FIRST_GENERATION_SIZE]
    assert list(later[0]) == [PLAN.plan_run(n) for n in generation_of(FIRST_GENERATION_SIZE)]
    assert list(later[1]) != [PLAN.plan_run(n) for n in generation_of(2 * FIRST_GENERATION_SIZE)]


def test_generations_follow_one_another_without_a_gap() -> None:
    numbers = [[run.number for run in runs] for runs in PLAN.generations(GuidedSearch(), first=30)]

    assert list(chain.from_iterable(numbers)) == list(range(30, 300))
    assert [generation[0] for generation in numbers] == [30, 56, 84, 112, 140, 175, 218, 272]


def test_rarer_states_guide_more_runs() -> None:
    search = search_with_one_run()
    for number in range(4, 4 + EXAMPLES_MAX + 5):
        plan = RunPlan(seed=0, servers=1)
        search.record_run(number, plan, [RareState.FORGOTTEN_REQUEST], messages=100)

    plans = [search.choose_plan(n, RunPlan(seed=n), Random(n)) for n in range(100, 500)]

    guided_by_rare = sum(plan.variety == UNUSUAL_PLAN.variety for plan in plans)
    assert guided_by_rare > 100
    assert search.counts[RareState.FORGOTTEN_REQUEST] == EXAMPLES_MAX + 5
    assert len(search.examples[RareState.FORGOTTEN_REQUEST]) == EXAMPLES_MAX


def test_long_runs_do_not_guide_the_search() -> None:
    """Copies of a long run would take the time of many other runs."""
    search = GuidedSearch()
    search.record_run(3, UNUSUAL_PLAN, [RARE_STATE], messages=MESSAGES_MAX + 1)

    assert search.counts[RARE_STATE] == 1
    assert [PLAN.plan_run(n, search) for n in range(28, 60)] == [
        PLAN.plan_run(n) for n in range(28, 60)
    ]


def test_a_search_resumes_from_json() -> None:
    search = search_with_one_run()

    restored = GuidedSearch.from_json(json.loads(json.dumps(search.to_json())))

    assert restored.counts == search.counts
    assert [PLAN.plan_run(n, restored) for n in range(100, 140)] == [
        PLAN.plan_run(n, search) for n in range(100, 140)
    ]
