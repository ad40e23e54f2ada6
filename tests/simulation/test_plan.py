"""``RunPlan``, the input of a simulated run: its validation, schedules and command line."""

import pickle
from dataclasses import replace
from typing import Any

import pytest

from multipaxos.instruments.simulation.plan import PlanError, RunPlan, parse_numbers, render_numbers


@pytest.mark.parametrize(
    "invalid_fields, error_pattern",
    [
        ({"servers": 0}, "1 to 9 servers, not 0"),
        ({"servers": 10}, "1 to 9 servers, not 10"),
        ({"seconds": -1.0}, "seconds, zero or more"),
        ({"seconds": float("nan")}, "seconds, zero or more"),
        ({"seconds": float("inf")}, "seconds, zero or more"),
        ({"clients": 0}, "1 to 100 clients"),
        ({"rate": 0.0}, "requests a second"),
        ({"reads": 1.5}, "share of reads"),
        ({"faults": "wild"}, "one of none, calm, rough, cruel, not 'wild'"),
        ({"storage": "tape"}, "one of simulated, log"),
        ({"switched_off": ("rain",)}, "one of loss, duplication, detour"),
    ],
)
def test_an_invalid_plan_is_refused(invalid_fields: dict[str, Any], error_pattern: str) -> None:
    with pytest.raises(PlanError, match=error_pattern):
        replace(RunPlan(seed=1), **invalid_fields)


def test_a_plan_can_be_pickled() -> None:
    """Plans are sent to worker processes."""
    plan = RunPlan(seed=1, kept_faults=(1, 2), switched_off=("loss",))

    assert pickle.loads(pickle.dumps(plan)) == plan  # noqa: S301 - our own


def test_the_command_line_includes_every_non_default_option() -> None:
    plan = RunPlan(seed=7)
    assert plan.command_line() == (
        "multipaxos simulate --seed 7 --servers 3 --seconds 60 --faults rough"
    )

    shrunk = replace(
        plan,
        seconds=2.5,
        master=True,
        without=("forwarding",),  # Protocol extensions to disable.
        bug="forgetful-acceptor",  # A bug to inject.
        storage="log",
        clients=1,
        rate=0.5,
        founded=True,  # Skips the bootstrap.
        kept_faults=(),
        kept_requests=(1, 2, 3, 9),
        switched_off=("loss", "delay"),
    )

    assert shrunk.command_line() == (
        "multipaxos simulate --seed 7 --servers 3 --seconds 2.5 --faults rough --elect-master "
        "--without forwarding --bug forgetful-acceptor --storage log --clients 1 --rate 0.5 "
        "--founded --keep-faults none --keep-requests 1-3,9 --switch-off loss --switch-off delay"
    )


@pytest.mark.parametrize("text", ["none", "1", "1-3", "1-3,7,9-10", "12"])
def test_number_ranges_round_trip(text: str) -> None:
    assert render_numbers(parse_numbers(text)) == text


@pytest.mark.parametrize("text", ["", "a", "1-", "-1", "1,,2", "1-99999999999", "²"])
def test_malformed_number_lists_are_refused(text: str) -> None:
    with pytest.raises(PlanError):
        parse_numbers(text)


def test_only_the_kept_faults_and_requests_happen() -> None:
    plan = RunPlan(seed=3)
    faults = plan.fault_schedule()
    requests = plan.request_schedule()

    kept = replace(plan, kept_faults=(2, 4), kept_requests=(5,))

    assert kept.fault_schedule() == (faults[1], faults[3])
    assert kept.request_schedule() == (requests[4],)


def test_requests_come_at_the_rate_that_was_asked_for() -> None:
    requests = RunPlan(seed=1, rate=5.0, seconds=200).request_schedule()

    assert 900 < len(requests) < 1100
    reads = sum(request.command == ("GET",) for request in requests)
    assert 0.3 < reads / len(requests) < 0.5
    written = {request.command[-1] for request in requests if request.command != ("GET",)}
    assert len(written) == len(requests) - reads


def test_request_times_do_not_depend_on_the_state_machine() -> None:
    plan = RunPlan(seed=5, rate=2.0)

    register, dictionary = (
        [replace(request, command=()) for request in replace(plan, state=state).request_schedule()]
        for state in ("register", "dictionary")
    )

    assert register == dictionary


def test_a_plan_names_its_state_machine() -> None:
    plan = RunPlan(seed=1, state="dictionary", sessions=3)

    assert " --state-machine dictionary --sessions 3" in plan.command_line()
    assert plan.sized_settings.sessions_max == 3
    assert (plan.machine.kind, RunPlan(seed=1).machine.kind) == ("dictionary", "register")
    with pytest.raises(PlanError, match="there is no state machine 'list'"):
        RunPlan(seed=1, state="list")
    with pytest.raises(PlanError, match="1 to 10000 sessions, not 0"):
        RunPlan(seed=1, sessions=0)
    with pytest.raises(PlanError, match="the state machine mute refuses every random command"):
        RunPlan(seed=1, state="tests.simulation.machines:Mute")
