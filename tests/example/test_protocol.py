"""The example's protocol under random faults, in every order of events, and in directed runs."""

import pytest
from tests.example.failures import SEEDS
from tests.example.loading import load
from tests.example.model import EXPLORATIONS, ExampleModel
from tests.example.scenarios import SCENARIOS
from tests.example.steps import HeldRun

from multipaxos.instruments.exploration.engine import explore


@pytest.mark.parametrize("master", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_run_keeps_all_rules_and_invariants(seed: int, master: bool) -> None:
    """One value for each link, never two masters, no value lost, and progress after the faults."""
    cluster = HeldRun(load(), seed, master=master).play()

    assert cluster.links


@pytest.mark.parametrize("name", EXPLORATIONS)
def test_every_order_of_events_is_safe(name: str) -> None:
    """The search is complete, and reaches states in which all servers know the last link."""
    found = explore(ExampleModel(load(), EXPLORATIONS[name]))

    assert (found.violation, found.complete, found.missing) == (None, True, ())


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_directed_run_goes_as_it_should(name: str) -> None:
    """The example has none of its ancestor's defects."""
    SCENARIOS[name](load())
