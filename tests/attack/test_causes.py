"""
Tests that ``multipaxos attack`` reports the likely cause of a failure, and never a wrong one.

That command tests a student's Paxos program under faults, against one milestone (assignment) of the
course. ``MISTAKES`` are known bugs, injected into correct solutions.
"""

from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.attack.mistakes import MISTAKES
from tests.attack.support import SOLUTION_WITHOUT_QUORUM, run_attack, write_server, write_solution

from multipaxos.cli import main
from multipaxos.instruments.attack.causes import likely_cause

EXPECTED_CAUSES = {
    "duplicated promise counted twice": "seems to count it twice",
    "duplicated vote counted twice": "seems to count it twice",
    "promise from before a crash counted": "sent before its crash",
    "number reused after a restart": "Save the last round",
    "one ballot for all servers": "ballots that no other server uses",
    "late promise changes the value": "Choose the value once for each ballot",
}


@pytest.mark.parametrize(
    "name", [name for name, mistake in MISTAKES.items() if mistake.milestone <= 3]
)
def test_a_likely_cause_is_reported_only_if_the_run_shows_it(tmp_path: Path, name: str) -> None:
    mistake = MISTAKES[name]
    command = write_solution(tmp_path, mistake.solution, mistake)

    # The tester makes a series of runs; replay only the run that exposes this bug.
    run = run_attack(command, mistake.milestone, only_run=mistake.failing_run).last_run
    cause = likely_cause(run)

    if name in EXPECTED_CAUSES:
        assert EXPECTED_CAUSES[name] in str(cause)
    else:
        assert cause is None


@pytest.mark.parametrize(
    "methods, expected_text",
    [
        (
            SOLUTION_WITHOUT_QUORUM,
            "In milestone 1, the most common causes of this are:\n- The proposer sends",
        ),
        ("    def on_propose(self, *_): self.decided(1, None)", "decided null, which no client"),
        ("    def on_propose(self, *_): pass", "No server has sent a message to any server"),
    ],
    ids=["common", "null", "silent"],
)
def test_the_report_has_either_the_likely_cause_or_the_common_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, methods: str, expected_text: str
) -> None:
    monkeypatch.chdir(tmp_path)
    command = write_server(tmp_path, methods)
    arguments = ["attack", "--milestone", "1", "--timeout", "100", "--", *command]

    printed = CliRunner().invoke(main, arguments).output

    assert expected_text in printed
    assert ("Likely cause" in printed) != ("most common causes" in printed)
