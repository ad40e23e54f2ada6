"""Tests ``multipaxos practice``, which lists, starts and checks Paxos exercises for students."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from multipaxos.cli import main

SOLUTIONS = Path(__file__).parents[1] / "practice" / "solutions"


@pytest.fixture(autouse=True)
def _in_a_folder_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def practice(*arguments: str) -> Result:
    return CliRunner().invoke(main, ["practice", *arguments])


def test_starting_an_exercise_never_overwrites_a_solution() -> None:
    """An exercise, such as "promise" or "quorum", is solved in a file of the same name."""
    assert practice("start", "promise").exit_code == 0
    Path("promise.py").write_text("mine\n")

    again = practice("start", "promise")

    assert again.exit_code == 2
    assert "promise.py exists, so it was not overwritten." in again.output
    assert Path("promise.py").read_text() == "mine\n"


@pytest.mark.slow
def test_progress_is_remembered_until_the_solution_changes() -> None:
    source = (SOLUTIONS / "quorum.py").read_text()
    Path("quorum.py").write_text(source)
    assert "begun" in practice().output

    assert practice("check", "quorum.py").exit_code == 0

    assert "Counting a quorum           right" in practice().output
    Path("quorum.py").write_text(f"{source}\n# Once more.\n")
    assert "changed since it was right" in practice().output


@pytest.mark.parametrize(
    "arguments, message",
    [
        (
            ("check", "promise"),
            "There is no promise.py here: create it with 'multipaxos practice start promise'",
        ),
        (("check", "paxos"), 'There is no exercise "paxos"; choose from: promise, acceptance,'),
        (("grade", "nowhere"), "nowhere is not a folder"),
        (("begin",), "not 'practice begin'"),
        (("--csv",), "--csv is only for grades"),
    ],
)
def test_invalid_arguments_get_a_clear_error(arguments: tuple[str, ...], message: str) -> None:
    result = practice(*arguments)

    assert result.exit_code == 2
    assert message in result.output
