"""Tests ``expect``, the assertion command of scenario scripts."""

import pytest

from multipaxos.instruments.simulation.stage import BadCommandError, Stage

CHOOSE_X = ("propose A x", "deliver A->B Prepare, B->A Promise, A->B Accept, B->A Accepted")
ELECT_A = ("master", "fire A election", "deliver all")  # "master" enables elections.


def run_script(*commands: str) -> Stage:
    stage = Stage()
    for command in commands:
        stage.perform(command)
    return stage


@pytest.mark.parametrize(
    "claim",
    [
        "chosen 1",
        "chosen 1 x",
        "chosen 1 x under 2.A",
        "chosen 2 nothing",
        "not chosen 2",
        "not chosen 1 y",
        "accepted B 2.A x",
        "not accepted C 2.A",
        "accepted C nothing",
        "promised B 2.A",
        "promised C 0.",  # "0." means no promise.
        "at A 2",
        "at C 1",
        "value A x",
        "value C nothing",
        "answered client-1/1 1 True",  # Request 1 of client-1 returned True in link 1.
        "not answered client-2/1",
        "refused nothing",
        "broken nothing",
        "up C",
        "in-flight A->C Prepare",
        "not in-flight A->B Prepare",
        "trusting nobody",
    ],
)
def test_a_true_expectation_passes_silently(claim: str) -> None:
    without_expectation = run_script(*CHOOSE_X)

    with_expectation = run_script(*CHOOSE_X, f"expect {claim}")

    assert with_expectation.lines == without_expectation.lines
    assert with_expectation.events == without_expectation.events


@pytest.mark.parametrize(
    "claim, expected_error",
    [
        ("chosen 1 y", "this does not hold: chosen is 1; 1 x; 1 x under 2.A"),
        ("not chosen 1 x", "this does not hold: chosen is 1; 1 x"),
        ("chosen 2 x", "this does not hold: chosen is 2 nothing"),
        ("accepted C 2.A", "this does not hold: accepted is C nothing"),
        ("promised B 3.C", "this does not hold: promised is B 2.A"),
        ("refused B Accept 2.A", "this does not hold: refused is nothing"),
        ("trusting A", "this does not hold: trusting is nobody"),
        ("broken I1", "this does not hold: broken is nothing"),
        ("up D", "this does not hold: up is A; B; C"),
        ("lunch", "write: expect CLAIM, or: expect not CLAIM; claims: chosen, promised"),
        ("not", "write: expect CLAIM"),
        ("", "write: expect CLAIM"),
        ("chosen x", "the number of a link is a whole number"),
        ("promised Z 2.A", "'Z' is not a server"),
        ("promised", "'' is not a server"),
    ],
)
def test_a_false_expectation_is_reported(claim: str, expected_error: str) -> None:
    with pytest.raises(BadCommandError) as error:
        run_script(*CHOOSE_X, f"expect {claim}")

    assert expected_error in str(error.value)


def test_masters_bugs_and_crashes_can_be_expected() -> None:
    run_script(*ELECT_A, "expect trusting A", "expect not trusting B")
    run_script(
        *CHOOSE_X, "crash A", "expect not up A", "expect at A 2", "wipe A", "expect at A nothing"
    )
    run_script("bug forgetful-acceptor", "propose A x", "expect broken I8", "expect not broken I1")


def test_only_random_clients_need_a_machine_that_takes_random_commands() -> None:
    # The script command "state" selects the state machine.
    use_refusing_machine = "state tests.simulation.machines:Mute"

    run_script(use_refusing_machine, "faults rough 1s", "advance 1s", "expect chosen 0")

    with pytest.raises(BadCommandError, match="mute refuses every random command"):
        run_script(use_refusing_machine, "clients 1 1 1s", "advance 1s")
