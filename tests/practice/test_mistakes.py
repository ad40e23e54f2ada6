"""Tests that errors in a student's code are reported in one sentence, with the line number."""

from pathlib import Path

import pytest

from composable_paxos import Quorums
from multipaxos.instruments.practice.assessment import Outcome
from multipaxos.instruments.practice.catalogue import exercises
from multipaxos.instruments.practice.checking import check_solution


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("name", list(exercises()))
def test_an_unmodified_skeleton_is_reported_as_unwritten(name: str) -> None:
    Path(f"{name}.py").write_text(exercises()[name].skeleton)

    assessment = check_solution(name)

    assert assessment.outcome is Outcome.UNWRITTEN
    assert exercises()[name].functions[0] in assessment.said


@pytest.mark.parametrize(
    "source, message",
    [
        (
            "def is_quorum(votes, servers)\n",
            "quorum.py is not valid Python: expected ':', in line 1.",
        ),
        ("def quorum():\n    pass\n", "quorum.py has no function is_quorum."),
        ("import nothing_like_it\n", "In line 1 of quorum.py, the file raised ModuleNotFoundError"),
        (
            "def is_quorum(votes, servers):\n    return votes[7]\n",
            "In line 2 of quorum.py, is_quorum raised IndexError: list index out of range.",
        ),
        (
            "def is_quorum(votes, servers):\n    return is_quorum(votes, servers)\n",
            "In line 2 of quorum.py, is_quorum recurses endlessly.",
        ),
        (
            "def is_quorum(votes, servers):\n    raise SystemExit\n",
            "In line 2 of quorum.py, is_quorum ends the program.",
        ),
        (
            "def is_quorum(votes, servers):\n    print(len(votes))\n",
            "is_quorum returned None; it returns bool.",
        ),
        (
            "seen = []\ndef is_quorum(votes, servers):\n    seen.extend(votes)\n    return True\n",
            "quorum.py keeps something in the global variable seen",
        ),
    ],
)
def test_an_error_in_the_solution_is_reported(source: str, message: str) -> None:
    Path("quorum.py").write_text(source)

    assessment = check_solution("quorum")

    assert assessment.outcome is Outcome.FAILED
    assert message in assessment.said


def test_a_solution_that_monkeypatches_its_imports_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the checker itself would run the patched code."""
    monkeypatch.setattr(Quorums, "size", Quorums.size)
    Path("quorum.py").write_text(
        "from composable_paxos import Quorums\n"
        "Quorums.size = 1\n"
        "def is_quorum(votes, servers):\n"
        "    return True\n"
    )

    assessment = check_solution("quorum")

    assert assessment.outcome is Outcome.FAILED
    assert "changes composable_paxos.paxos.Quorums.size" in assessment.said


def test_checking_stops_at_the_first_exception(capsys: pytest.CaptureFixture[str]) -> None:
    """Otherwise an endless loop would have to time out once for each test case."""
    Path("quorum.py").write_text(
        "def is_quorum(votes, servers):\n    print('asked')\n    return votes[7]\n"
    )

    assert check_solution("quorum").outcome is Outcome.FAILED
    assert capsys.readouterr().out == "asked\n"
