"""The page explores as the command does."""

import pytest
from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.instruments.lab.model_checking import explore_bug


@pytest.mark.parametrize("bug", ["no-phase-one", "read-from-anybody"])
def test_the_page_finds_what_the_command_finds(bug: str) -> None:
    """In both models: the same invariant, after as many steps, among as many states."""
    printed = " ".join(CliRunner().invoke(main, ["explore", "--bug", bug]).output.split())

    result = explore_bug(bug)

    steps, states = filter(str.isdigit, result["said"].split())
    assert f"{result['run']['violations'][-1]['name']} is broken" in printed
    assert f"after {steps} steps" in printed
    assert f"states {states} distinct" in printed


def test_a_truncated_search_is_reported_as_incomplete() -> None:
    """It claims nothing about the states that it has not seen."""
    result = explore_bug("", states_max=100)

    assert result["run"] is None
    assert "but there are more" in result["said"]


@pytest.mark.parametrize(
    "bug, sentence", [("no-retransmission", "cannot find the bug"), ("no-such", "no-such")]
)
def test_a_bug_that_cannot_be_explored_is_refused(bug: str, sentence: str) -> None:
    """With the reason."""
    with pytest.raises(ValueError, match=sentence):
        explore_bug(bug)
