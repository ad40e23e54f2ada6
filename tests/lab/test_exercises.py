"""Tests of the programming exercises in the lab."""

from pathlib import Path

import pytest

from multipaxos.instruments.lab.exercises import check_in_process, check_in_sandbox
from multipaxos.instruments.lab.service import LabService, UnknownEndpointError

FORGETFUL_SOLUTION = """
from composable_paxos import Nack, Promise


def receive_prepare(acceptor, message):
    print("asked")
    state = acceptor.state
    return Promise(
        acceptor=acceptor.uid,
        proposal_id=message.proposal_id,
        accepted_id=state.accepted_id,
        accepted_value=state.accepted_value,
    )
"""


def test_a_wrong_solution_yields_a_counterexample_that_can_be_forked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    service = LabService(check_solution=check_in_process)

    verdict = service.call("check", {"name": "promise", "source": FORGETFUL_SOLUTION})

    assert isinstance(verdict, dict)
    assert verdict["outcome"] == "wrong"
    assert verdict["printed"].startswith("asked")
    run = verdict["run"]
    assert "I1 Agreement" in {violation["name"] for violation in run["violations"]}
    forked = service.call("fork", {"script": run["script"], "at": 5, "commands": ["crash C"]})
    assert isinstance(forked, dict)


def test_endless_printing_is_stopped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)

    verdict = check_in_process("quorum", "for _ in range(2_000): print('x' * 1_000)")

    assert "prints too much" in verdict["said"]


def test_the_exercises_are_listed() -> None:
    listed = LabService(check_solution=check_in_process).call("exercises", {})

    assert isinstance(listed, list)
    assert listed[0]["name"] == "promise"
    assert "NotImplementedError" in listed[0]["skeleton"]


def test_the_lab_s_server_checks_a_solution_in_a_subprocess() -> None:
    exiting_solution = FORGETFUL_SOLUTION.replace('print("asked")', "import os; os._exit(1)")

    verdict = check_in_sandbox("promise", exiting_solution)
    assert verdict["said"] == "It ended the process in which it was checked."
    assert verdict["run"] is None

    run = check_in_sandbox("promise", FORGETFUL_SOLUTION)["run"]
    assert "I1 Agreement" in {violation["name"] for violation in run["violations"]}


def test_without_a_checker_no_code_of_a_page_is_run() -> None:
    """A lab that is attached to a running cluster has no checker."""
    with pytest.raises(UnknownEndpointError):
        LabService().call("check", {"name": "promise", "source": "print(1)"})
