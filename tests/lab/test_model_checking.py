"""The model checker in the lab agrees with ``multipaxos explore``."""

import pytest
from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.instruments.lab.model_checking import explore_bug


@pytest.mark.parametrize("bug", ["no-phase-one", "read-from-anybody"])
def test_the_page_finds_what_the_command_finds(bug: str) -> None:
    printed = " ".join(CliRunner().invoke(main, ["explore", "--bug", bug]).output.split())

    result = explore_bug(bug)

    steps, states = filter(str.isdigit, result["said"].split())
    assert f"{result['run']['violations'][-1]['name']} is broken" in printed
    assert f"after {steps} steps" in printed
    assert f"states {states} distinct" in printed


def test_a_truncated_search_is_reported_as_incomplete() -> None:
    no_bug = ""
    result = explore_bug(no_bug, states_max=100)

    assert result["run"] is None
    assert "but there are more" in result["said"]


@pytest.mark.parametrize(
    "bug, error_text", [("no-retransmission", "cannot find the bug"), ("no-such", "no-such")]
)
def test_a_bug_that_cannot_be_explored_is_refused(bug: str, error_text: str) -> None:
    with pytest.raises(ValueError, match=error_text):
        explore_bug(bug)
