"""A folder of solutions becomes a table, whatever strangers call their files."""

from pathlib import Path

from multipaxos.instruments.practice.catalogue import exercises
from multipaxos.instruments.practice.grading import as_csv, grade

SOLUTIONS = Path(__file__).with_name("solutions")
CORRECT_SOLUTION = (SOLUTIONS / "quorum.py").read_text()
WRONG_SOLUTION = "def is_quorum(votes, servers):\n    return True\n"


def test_submissions_are_graded_from_a_folder_or_a_file_per_student(tmp_path: Path) -> None:
    """What a file solves is told by the functions in it; what is missing is told as well."""
    for name, source in (
        ("anna/quorum.py", CORRECT_SOLUTION),
        ("bert/hand-in (1).py", WRONG_SOLUTION),
        ("=1+1.py", WRONG_SOLUTION),
        ("zoe/notes.py", "print('nothing')\n"),
    ):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(source)
    (tmp_path / "link").symlink_to(tmp_path / "anna")

    grades = list(grade(tmp_path, exercises(), []))

    assert [row.cells[:4] for row in grades] == [
        ("=1+1", "quorum", "wrong", "3/7"),
        ("anna", "quorum", "right", "7/7"),
        ("bert", "quorum", "wrong", "3/7"),
        ("zoe", "quorum", "missing", ""),
    ]
    # A spreadsheet would compute the first name.
    assert as_csv(grades).splitlines()[1].startswith("'=1+1,quorum,wrong,3/7,")
