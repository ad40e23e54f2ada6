"""A campaign looks where it has seldom been: rare situations, and runs that take after others."""

import json
from itertools import chain
from random import Random

from tests.simulation.campaigns import all_runs

from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan, Combination
from multipaxos.instruments.simulation.campaigns.search import (
    EXAMPLES_MAX,
    FIRST_GENERATION,
    MESSAGES_MAX,
    TRAITS,
    Search,
    generation_of,
)
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.situations import Situation

PLAN = CampaignPlan(seed=1, runs=300, has_service=False)
RARE = Situation.NEWER_SNAPSHOT
ODD = RunPlan(seed=0, servers=5, faults="cruel", variety=7, sessions=2, state="dictionary")


def traits(plan: RunPlan) -> list[tuple[object, ...]]:
    """Return what of *plan* another run may have, group by group."""
    return [tuple(getattr(plan, name) for name in names) for names in TRAITS]


def knowing(number: int = 3) -> Search:
    """Return a search that knows one run, of that *number*, and one situation."""
    search = Search()
    search.note(number, ODD, [RARE], messages=100)
    return search


def test_half_of_the_runs_resemble_one_that_reached_a_rare_situation() -> None:
    """In all traits but a few; requests and faults are their own."""
    search = knowing()
    numbers = range(FIRST_GENERATION, 300)
    led = [PLAN.run(number, search) for number in numbers]
    alone = [PLAN.run(number) for number in numbers]

    alike = [sum(a == b for a, b in zip(traits(run.plan), traits(ODD), strict=True)) for run in led]
    assert 0.35 < sum(count >= len(TRAITS) - 3 for count in alike) / len(led) < 0.65
    assert [run.plan.seed for run in led] == [run.plan.seed for run in alone]
    for run in led:
        stack = Combination(
            servers=run.plan.servers, master=run.plan.master, without=run.plan.without
        )
        assert run.combination == ("with an operator" if run.plan.operations else stack.name)


def test_a_run_depends_on_the_generations_before_its_own() -> None:
    """So it does not matter which of the runs that are played together is done first."""
    late = knowing(number=FIRST_GENERATION)

    first, *later = PLAN.generations(late)

    assert list(first) == list(all_runs(PLAN))[:FIRST_GENERATION]
    assert list(later[0]) == [PLAN.run(n) for n in generation_of(FIRST_GENERATION)]
    assert list(later[1]) != [PLAN.run(n) for n in generation_of(2 * FIRST_GENERATION)]


def test_generations_follow_one_another_without_a_gap() -> None:
    """Also where a campaign goes on in the midst of one, and ends in the midst of another."""
    numbers = [[run.number for run in runs] for runs in PLAN.generations(Search(), first=30)]

    assert list(chain.from_iterable(numbers)) == list(range(30, 300))
    assert [each[0] for each in numbers] == [30, 56, 84, 112, 140, 175, 218, 272]


def test_rarer_situations_are_followed_more_often() -> None:
    """One run came to one situation, many to another: they lead as many runs."""
    search = knowing()
    for number in range(4, 4 + EXAMPLES_MAX + 5):
        plan = RunPlan(seed=0, servers=1)
        search.note(number, plan, [Situation.FORGOTTEN_REQUEST], messages=100)

    plans = [search.lead(n, RunPlan(seed=n), Random(n)) for n in range(100, 500)]

    led_by_rare = sum(plan.variety == ODD.variety for plan in plans)
    assert led_by_rare > 100
    assert search.counts[Situation.FORGOTTEN_REQUEST] == EXAMPLES_MAX + 5
    assert len(search.examples[Situation.FORGOTTEN_REQUEST]) == EXAMPLES_MAX


def test_long_runs_are_not_followed() -> None:
    """It counts, and its like would take the time of many others."""
    search = Search()
    search.note(3, ODD, [RARE], messages=MESSAGES_MAX + 1)

    assert search.counts[RARE] == 1
    assert [PLAN.run(n, search) for n in range(28, 60)] == [PLAN.run(n) for n in range(28, 60)]


def test_a_search_goes_on_from_a_file() -> None:
    """It leads the same runs as one that was never interrupted."""
    search = knowing()

    again = Search.from_json(json.loads(json.dumps(search.to_json())))

    assert again.counts == search.counts
    assert [PLAN.run(n, again) for n in range(100, 140)] == [
        PLAN.run(n, search) for n in range(100, 140)
    ]
