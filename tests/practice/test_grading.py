"""Tests of grading a folder of students' solutions to the Paxos programming exercises."""

from pathlib import Path

from multipaxos.instruments.practice.catalogue import exercises
from multipaxos.instruments.practice.grading import as_csv, grade

SOLUTIONS = Path(__file__).with_name("solutions")
CORRECT_SOLUTION = (SOLUTIONS / "quorum.py").read_text()
WRONG_SOLUTION = "def is_quorum(votes, servers):\n    return True\n"


def test_submissions_are_graded_from_a_folder_or_a_file_per_student(tmp_path: Path) -> None:
    """A file is matched to an exercise by the functions that it defines, not by its name."""
    for name, source in (
        ("anna/quorum.py", CORRECT_SOLUTION),
        ("bert/hand-in (1).py", WRONG_SOLUTION),
        ("=1+1.py", WRONG_SOLUTION),
        ("zoe/notes.py", "print('nothing')\n"),
    ):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(source)
    (tmp_path / "link").symlink_to(tmp_path / "anna")

    grades = list(grade(tmp_path, exercises(), names=[]))

    # The columns are student, exercise, verdict and checks passed.
    assert [row.cells[:4] for row in grades] == [
        ("=1+1", "quorum", "wrong", "3/7"),
        ("anna", "quorum", "right", "7/7"),
        ("bert", "quorum", "wrong", "3/7"),
        ("zoe", "quorum", "missing", ""),
    ]
    # Without the apostrophe, a spreadsheet would evaluate the first name as a formula.
    assert as_csv(grades).splitlines()[1].startswith("'=1+1,quorum,wrong,3/7,")
