"""Tests the example under random faults, with the model checker, and in hand-written scenarios."""

import pytest
from tests.example.loading import load_example
from tests.example.model import EXPLORATIONS, ExampleModel
from tests.example.scenarios import SCENARIOS

from multipaxos.instruments.example.checking import generate_runs
from multipaxos.instruments.exploration.engine import explore


def test_random_runs_violate_no_invariant() -> None:
    fault_free_run, *faulty_runs = generate_runs(load_example(), range(500, 560))

    assert [run.error for run in (fault_free_run, *faulty_runs) if run.error] == []
    masters_lease_seconds = load_example().TRUSTED_SECONDS
    assert fault_free_run.cluster.checker.longest_lease_seconds == pytest.approx(
        masters_lease_seconds, abs=1e-5
    )
    assert all(run.cluster.requests.written for run in faulty_runs)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("name", EXPLORATIONS)
def test_every_order_of_events_is_safe(name: str) -> None:
    result = explore(ExampleModel(load_example(), EXPLORATIONS[name]))

    assert (result.violation, result.complete, result.missing) == (None, True, ())


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_scenario_passes(name: str) -> None:
    SCENARIOS[name](load_example())
