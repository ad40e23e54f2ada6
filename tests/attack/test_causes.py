"""A student is told the likely cause of a failure, and is not told a wrong one."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.attack.mistakes import MISTAKES
from tests.attack.support import NO_QUORUM_METHODS, run_attack, write_server, write_solution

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


@pytest.mark.parametrize("name", [name for name, one in MISTAKES.items() if one.milestone <= 3])
def test_a_likely_cause_is_reported_only_if_the_run_shows_it(tmp_path: Path, name: str) -> None:
    """The other mistakes get the milestone's common causes."""
    mistake = MISTAKES[name]
    command = write_solution(tmp_path, mistake.solution, mistake)

    cause = likely_cause(
        run_attack(command, mistake.milestone, only_run=mistake.failing_run).last_run
    )

    assert EXPECTED_CAUSES[name] in str(cause) if name in EXPECTED_CAUSES else cause is None


@pytest.mark.parametrize(
    "methods, said",
    [
        (
            NO_QUORUM_METHODS,
            "In milestone 1, the most common causes of this are:\n- The proposer sends",
        ),
        ("    def on_propose(self, *_): self.decided(1, None)", "decided null, which no client"),
        ("    def on_propose(self, *_): pass", "No server has sent a message to any server"),
    ],
    ids=["common", "null", "silent"],
)
def test_the_report_has_either_the_likely_cause_or_the_common_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, methods: str, said: str
) -> None:
    """Never both."""
    monkeypatch.chdir(tmp_path)
    arguments = [
        "attack",
        "--milestone",
        "1",
        "--timeout",
        "100",
        "--",
        *write_server(tmp_path, methods),
    ]

    printed = CliRunner().invoke(main, arguments).output

    assert said in printed
    assert ("Likely cause" in printed) != ("most common causes" in printed)
