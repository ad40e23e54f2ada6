"""
A campaign finds injected bugs that cause stale reads.

Each bug in injected_bugs.py that is used here violates a named rule of spec/rules.py, which says
when a master may answer a read locally ("alone").
"""

import pytest
from tests.simulation.campaigns import all_runs
from tests.simulation.injected_bugs import INJECTED_BUGS

from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.campaigns.guided_search import FIRST_GENERATION_SIZE
from multipaxos.instruments.simulation.random_run import RandomRun


@pytest.mark.parametrize(
    "bug_name, rule",
    [
        # A master reads locally only until its lease ends.
        ("read at once without the clock", "lease-runs"),
        # A read waits for the links in flight that may change its result.
        ("read past a FLUSHDB", "wait-for-own-links"),
        # Only the master reads locally, and only until it restarts.
        ("long read at once", "own-office"),
    ],
)
def test_a_campaign_finds_a_stale_read_in_its_first_runs(bug_name: str, rule: str) -> None:
    # has_service=False simulates only the protocol, without Redis clients.
    runs = all_runs(CampaignPlan(seed=2, runs=FIRST_GENERATION_SIZE, has_service=False))
    plans = [run.plan for run in runs if run.plan.focus == "reads"]

    with INJECTED_BUGS[bug_name].injected():
        plan, violation = next(
            (candidate, violated)
            for candidate in plans
            if (violated := RandomRun(candidate).violation())
        )

    assert f'reads alone, against the rule "{rule}"' in violation.explanation
    assert RandomRun(plan).violation() is None
