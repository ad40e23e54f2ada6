"""The example's protocol under random faults, in every order of events, and in directed runs."""

import pytest
from tests.example.loading import load
from tests.example.model import EXPLORATIONS, ExampleModel
from tests.example.scenarios import SCENARIOS

from multipaxos.instruments.example.checking import runs
from multipaxos.instruments.exploration.engine import explore


def test_random_runs_keep_all_rules() -> None:
    """One value for each link, never two masters, no value lost, and progress after the faults."""
    quiet, *played = runs(load(), range(500, 560))

    assert [run.error for run in (quiet, *played) if run.error] == []
    assert quiet.cluster.steps.longest_trust == pytest.approx(load().TRUSTED_SECONDS, abs=1e-5)
    assert all(run.cluster.requests.written for run in played)


@pytest.mark.parametrize("name", EXPLORATIONS)
def test_every_order_of_events_is_safe(name: str) -> None:
    """The search is complete, and reaches states in which all servers know the last link."""
    found = explore(ExampleModel(load(), EXPLORATIONS[name]))

    assert (found.violation, found.complete, found.missing) == (None, True, ())


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_directed_run_goes_as_it_should(name: str) -> None:
    """The example has none of its ancestor's defects."""
    SCENARIOS[name](load())
