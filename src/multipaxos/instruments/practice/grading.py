"""Grade a folder of exercise solutions, which has one subfolder or one file per student."""

import csv
import io
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from multipaxos.instruments.practice.assessment import Assessment, Outcome
from multipaxos.instruments.practice.exercise import Exercise, Exercises
from multipaxos.instruments.practice.subprocess_check import check_in_subprocess
from multipaxos.instruments.practice.yours import SOURCE_LENGTH_MAX
from multipaxos.text_file import TextFileError, read_text
from multipaxos.trace import printable

FILES_MAX = 200
"""Maximum files read from a student's folder."""

COLUMN_NAMES = ("student", "exercise", "result", "cases", "why")
MISSING = "missing"
FORMULA_PREFIXES = tuple("=+-@\t\r")
"""Characters that start a formula in a spreadsheet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grade:
    """A student's result in one exercise; *assessment* is None without a solution."""

    student: str
    exercise: str
    assessment: Assessment | None

    @property
    def cells(self) -> tuple[str, ...]:
        """The grade as printable strings, in the order of COLUMN_NAMES."""
        assessment = self.assessment
        if assessment is None:
            return (printable(self.student), self.exercise, MISSING, "", "")
        cases = f"{assessment.passed}/{assessment.cases}" if assessment.cases else ""
        feedback = "" if assessment.outcome is Outcome.RIGHT else assessment.said
        return (
            printable(self.student),
            self.exercise,
            assessment.outcome,
            cases,
            printable(feedback),
        )


def grade(folder: Path, exercises: Exercises, names: Sequence[str]) -> Iterator[Grade]:
    """
    Yield the grades of all students in *folder*, sorted by name.

    *names* are the required exercises; by default, all that any student solved.
    """
    submissions = {
        student: _find_solutions(paths, exercises) for student, paths in _find_student_files(folder)
    }
    attempted = {name for solutions in submissions.values() for name in solutions}
    required = names or [name for name in exercises if name in attempted]

    def grade_one(task: tuple[str, str]) -> Grade:
        student, name = task
        solution = submissions[student].get(name)
        assessment: Assessment | None
        if isinstance(solution, str):
            assessment, _output = check_in_subprocess(name, solution)
        else:
            assessment = solution  # The file is missing or unreadable.
        return Grade(student=student, exercise=name, assessment=assessment)

    tasks = [(student, name) for student in submissions for name in required]
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        yield from threads.map(grade_one, tasks)


def as_csv(grades: Iterable[Grade]) -> str:
    """Return *grades* as CSV, escaped so that spreadsheets see no formulas."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(COLUMN_NAMES)
    for result in grades:
        writer.writerow(map(_escape_formula, result.cells))
    return text.getvalue()


def _escape_formula(cell: str) -> str:
    if cell.startswith(FORMULA_PREFIXES):
        return f"'{cell}"
    return cell


def _find_student_files(folder: Path) -> Iterator[tuple[str, Sequence[Path]]]:
    """Yield each student's name and files, ignoring symlinks, which may lead out of *folder*."""
    for entry in sorted(folder.iterdir()):
        if entry.name.startswith(".") or entry.is_symlink():
            continue
        if entry.is_dir():
            python_files = islice(entry.rglob("*.py"), FILES_MAX)
            paths = [path for path in python_files if _is_visible_regular_file(path, entry)]
            yield entry.name, paths
        elif entry.suffix == ".py":
            yield entry.stem, [entry]


def _is_visible_regular_file(path: Path, folder: Path) -> bool:
    is_hidden = any(part.startswith(".") for part in path.relative_to(folder).parts)
    return path.is_file() and not path.is_symlink() and not is_hidden


def _find_solutions(paths: Sequence[Path], exercises: Exercises) -> dict[str, str | Assessment]:
    """
    Return the solutions in *paths* by exercise, whatever the files are called.

    A file solves the exercises whose functions it defines. A file named after the exercise wins.
    """
    solutions: dict[str, str | Assessment] = {}
    for path in sorted(paths, key=lambda path: (path.stem not in exercises, path)):
        try:
            source = read_text(path, bytes_max=SOURCE_LENGTH_MAX)
        except (OSError, TextFileError) as error:
            if path.stem in exercises:
                message = f"{path.name} cannot be read: {error}."
                solutions.setdefault(path.stem, Assessment(outcome=Outcome.FAILED, said=message))
            continue
        for name, exercise in exercises.items():
            if path.stem == name or _defines_solution(source, exercise):
                solutions.setdefault(name, source)
    return solutions


def _defines_solution(source: str, exercise: Exercise) -> bool:
    # This must work even if the file is not valid Python.
    return re.search(rf"^def {exercise.functions[0]}\b", source, re.MULTILINE) is not None
