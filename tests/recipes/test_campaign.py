"""Tests of ``multipaxos simulate --recipes``, which checks recipes under random faults."""

import pytest
from click.testing import CliRunner

from multipaxos.instruments.cli.simulate import simulate
from multipaxos.instruments.cli.simulate_recipes import run_seed
from multipaxos.instruments.simulation.recipes.injected_bugs import RECIPE_BUGS

FIRST_SEEDS = {
    "waiters-lease": 20,
    "object-owns-lock": 3,
    "endless-lease": 1,
    "impatient-standby": 21,
    "silent-loss": 34,
    "period-first": 1,
    "no-line": 2,
    "lease-from-ring": 56,
    "flushed-lock": 13,
    "forgotten-anchor": 3,
    "poll-without-renewal": 2,
    "read-covers-its-link": 23,
    "cancels-claimed-item": 3,
    "keeps-claims-ahead": 5,
}
"""The first seed to try for each bug, by the bug's name; otherwise 0. This only saves time."""
RUNS_MAX = 100


@pytest.mark.parametrize("seed", [9, 15, 87])
def test_the_guarantees_hold_across_restores_and_recoveries(seed: int) -> None:
    """
    The runs restore backups, or force a recovery after quorum loss.

    These seeds cover a full store, an election, locks, and heavy contention.
    """
    report = run_seed((seed, None))

    assert report.violation is None
    assert report.counters["grants"] > 5
    assert report.counters["restores"] + report.counters["recoveries"] > 0


@pytest.mark.parametrize("seed", [2, 4], ids=["a queue", "transfers"])
def test_the_guarantees_of_atomic_functions_hold(seed: int) -> None:
    assert run_seed((seed, None)).violation is None


def test_the_store_has_free_space_again_before_fairness_is_checked() -> None:
    """With this seed, a write that fills the store is still in flight when the faults end."""
    assert run_seed((46291, None)).violation is None


def test_a_waiter_whose_timeout_has_passed_may_be_overtaken() -> None:
    """With this seed, a waiter passes the lock on while it leaves, before its call has returned."""
    assert run_seed((36, None)).violation is None


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize("name", RECIPE_BUGS)
def test_the_checker_finds_each_injected_bug(name: str) -> None:
    first_seed = FIRST_SEEDS.get(name, 0)

    violations = (
        run_seed((seed, name)).violation for seed in range(first_seed, first_seed + RUNS_MAX)
    )

    assert any(RECIPE_BUGS[name].violates in str(violation) for violation in violations)


def test_the_command_says_how_to_repeat_a_failed_run() -> None:
    arguments = f"--recipes --seed 0 --runs {RUNS_MAX} --jobs 1 --bug invented-answer"

    result = CliRunner().invoke(simulate, arguments.split())

    assert result.exit_code == 1
    assert "To repeat it: multipaxos simulate --recipes --seed" in result.output


@pytest.mark.parametrize(
    "options, message",
    [
        ("--servers 5", "--servers does not go with --recipes"),
        ("--bug x", "They have waiters-lease"),
    ],
)
def test_the_command_refuses_what_it_would_ignore(options: str, message: str) -> None:
    result = CliRunner().invoke(simulate, ["--recipes", *options.split()])

    assert message in result.output + str(result.exception)
