"""
Tests that a teacher can add a Paxos programming exercise by writing one file.

The sample exercise, number.txt, asks students to compute the next proposal number.
"""

from pathlib import Path

import pytest

from multipaxos.instruments.practice.assessment import Outcome
from multipaxos.instruments.practice.catalogue import ExerciseError, exercises
from multipaxos.instruments.practice.checking import check_solution

EXERCISE_FILE = Path(__file__).with_name("number.txt")
SOLUTION_PREAMBLE = "from composable_paxos import ProposalID\n\n\ndef next_number(highest, uid):\n"


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a folder that is searched for exercises."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MULTIPAXOS_EXERCISES", str(tmp_path / "exercises"))
    (tmp_path / "exercises").mkdir()
    return tmp_path / "exercises"


@pytest.mark.parametrize(
    "number, outcome",
    [
        ("ProposalID(highest.number + 1, uid)", Outcome.RIGHT),
        ("ProposalID(highest.number + 1, 'A')", Outcome.WRONG),
    ],
)
def test_a_custom_exercise_is_checked(folder: Path, number: str, outcome: Outcome) -> None:
    (folder / "number.py").write_text(EXERCISE_FILE.read_text())
    Path("number.py").write_text(f"{SOLUTION_PREAMBLE}    return {number}\n")

    assert check_solution("number").outcome is outcome


def test_an_invalid_exercise_file_is_named_in_the_error(folder: Path) -> None:
    (folder / "mine.py").write_text("EXERCISE = 7\n")

    with pytest.raises(ExerciseError, match=r"mine\.py is not an exercise: it needs a name"):
        exercises()
