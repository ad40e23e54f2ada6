"""The page explores as the command does."""

import pytest
from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.instruments.lab.exploring import explored


@pytest.mark.parametrize("bug", ["no-phase-one", "read-from-anybody"])
def test_the_page_finds_what_the_command_finds(bug: str) -> None:
    """In both models: the same invariant, after as many steps, among as many states."""
    printed = " ".join(CliRunner().invoke(main, ["explore", "--bug", bug]).output.split())

    found = explored(bug)

    steps, states = filter(str.isdigit, found["said"].split())
    assert f"{found['run']['violations'][-1]['name']} is broken" in printed
    assert f"after {steps} steps" in printed
    assert f"states {states} distinct" in printed


def test_a_search_that_is_cut_short_says_so() -> None:
    """It claims nothing about the states that it has not seen."""
    found = explored("", states_max=100)

    assert found["run"] is None
    assert "but there are more" in found["said"]


@pytest.mark.parametrize(
    "bug, sentence", [("no-retransmission", "cannot find the bug"), ("no-such", "no-such")]
)
def test_a_bug_that_cannot_be_explored_is_refused(bug: str, sentence: str) -> None:
    """With the reason."""
    with pytest.raises(ValueError, match=sentence):
        explored(bug)
