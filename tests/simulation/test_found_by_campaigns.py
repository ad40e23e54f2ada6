"""Regression tests: simulated runs that failed in a campaign."""

from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun


def test_a_read_that_a_proxy_retried_may_take_effect_at_its_first_attempt() -> None:
    """A paused server answers the first attempt of a WATCH after another server got the retry."""
    plan = RunPlan(
        seed=17, master=True, focus="proxy", state="dictionary", founded=True, seconds=2, rate=30
    )

    assert RandomRun(plan).violation() is None


def test_an_absolute_time_may_be_proposed_as_a_duration() -> None:
    """A joining server proposes an expiry time as a TTL. The checker must still match the write."""
    # --variety seeds the swarm configuration, and "--without reads" disables local reads. The last
    # two options shrink the run to its request 35, without random delays.
    command = (
        "simulate --seed 326649341 --servers 2 --seconds 0.4 --faults calm --elect-master "
        "--without reads --state-machine dictionary --clients 1 --rate 100 --variety 322920143 "
        "--focus scripts --keep-requests 35 --switch-off delay"
    )

    result = CliRunner().invoke(main, command.split())

    assert result.exit_code == 0, result.output


def test_a_request_that_was_made_for_a_copy_is_not_applied_twice_by_the_original() -> None:
    """A client meets the copy in a drill. The original remembers only one client's session."""
    command = (
        "simulate --seed 108164877 --servers 1 --seconds 34.5 --faults calm --elect-master "
        "--state-machine dictionary --sessions 1 --storage log --clients 1 --founded --spares 4 "
        "--operations --variety 625430705 --keep-faults 2000001,2000004,2000007-2000008 "
        "--keep-requests 11,16"
    )

    result = CliRunner().invoke(main, command.split())

    assert result.exit_code == 0, result.output
