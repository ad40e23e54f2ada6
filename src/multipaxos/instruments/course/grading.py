"""Grades one hand-in, and writes grades as CSV or for Gradescope."""

import csv
import io
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from multipaxos.instruments.attack.campaign import Outcome, campaign
from multipaxos.instruments.attack.process import CannotStartError, Program
from multipaxos.instruments.course.hand_ins import HandIn
from multipaxos.instruments.course.milestones import Milestone
from multipaxos.instruments.course.program import program_of

FORMULA = ("=", "+", "-", "@", "\t", "\r")
"""A spreadsheet would evaluate a cell that begins with one of these."""

CELL_LENGTH_MAX = 32_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Scheme:
    """
    How a class is graded: the *points* for each milestone, and the teacher's *seed*.

    A *command* replaces the search for a server, and *runs* the milestones' numbers of runs. An
    event may take *timeout_seconds*, and a milestone *seconds_max*.
    """

    points: Mapping[Milestone, float]
    seed: str
    command: Sequence[str] = ()
    runs: int | None = None
    timeout_seconds: float
    seconds_max: float


@dataclass(frozen=True, slots=True)
class Mark:
    """What a *milestone* earned, of *points_max*; *failure* is empty if it was passed."""

    milestone: Milestone
    points_max: float
    failure: str

    @property
    def points(self) -> float:
        """All points, or none."""
        return 0 if self.failure else self.points_max


@dataclass(frozen=True, slots=True)
class Grade:
    """A *student*'s *marks*, *remarks* about their files, and whether their server *has_run*."""

    student: str
    marks: Sequence[Mark]
    remarks: Sequence[str]
    has_run: bool

    @property
    def points(self) -> float:
        """The sum over all milestones."""
        return sum(mark.points for mark in self.marks)

    @property
    def notes(self) -> list[str]:
        """The remarks, and the first sentence about each failure; equal ones are joined."""
        numbers: dict[str, list[str]] = {}
        for mark in self.marks:
            if mark.failure:
                numbers.setdefault(mark.failure.split("\n")[0], []).append(
                    str(mark.milestone.number)
                )
        failures = (
            f"{'Milestones' if len(failed) > 1 else 'Milestone'} {', '.join(failed)}: {why}"
            for why, failed in numbers.items()
        )
        return [*self.remarks, *failures]


def grade(hand_in: HandIn, scheme: Scheme) -> Grade:
    """Attack a copy of *hand_in* for each milestone of *scheme*."""
    try:
        with program_of(hand_in, scheme.command) as (folder, command):
            outcomes = [_attack(command, folder, milestone, scheme) for milestone in scheme.points]
        failures, has_run = [*map(_failure, outcomes)], any(each.runs for each in outcomes)
    except CannotStartError as error:
        failures, has_run = [f"Not run: {error}"] * len(scheme.points), False
    marks = [Mark(*item, why) for item, why in zip(scheme.points.items(), failures, strict=True)]
    return Grade(hand_in.student, marks, hand_in.remarks, has_run)


def _attack(command: Sequence[str], folder: Path, milestone: Milestone, scheme: Scheme) -> Outcome:
    with Program(
        command,
        folder=folder,
        timeout_seconds=scheme.timeout_seconds,
        seconds_max=scheme.seconds_max,
    ) as program:
        return campaign(
            program,
            lambda is_lockstep: milestone.setups(scheme.seed, scheme.runs, is_lockstep=is_lockstep),
            shrinks=False,
        )


def _failure(outcome: Outcome) -> str:
    violation = outcome.last.violation
    if violation is None:
        return ""
    # The first line goes into the table, and a missing module shows only in the log.
    errors = [line for line in violation.log if "Error" in line and not outcome.runs]
    return "\n".join([" ".join([str(violation), *errors[-1:]]), *violation.log])


def csv_head(scheme: Scheme) -> str:
    """Return the first line of the table. A byte-order mark tells Excel that it is in UTF-8."""
    milestones = [f"milestone {milestone.number}" for milestone in scheme.points]
    return "\ufeff" + _csv_line(["student", *milestones, "total", "notes"])


def csv_row(graded: Grade) -> str:
    """Return the line of the table for *graded*."""
    points = [f"{points:g}" for points in (*(mark.points for mark in graded.marks), graded.points)]
    return _csv_line([graded.student, *points, " ".join(graded.notes)[:CELL_LENGTH_MAX]])


def _csv_line(cells: Sequence[str]) -> str:
    text = io.StringIO()
    csv.writer(text).writerow(f"'{cell}" if cell.startswith(FORMULA) else cell for cell in cells)
    return text.getvalue()


def for_gradescope(graded: Grade) -> dict[str, object]:
    """Return *graded* as the ``results.json`` of a Gradescope autograder."""
    tests = [
        {
            "number": str(mark.milestone.number),
            "name": mark.milestone.title,
            "score": mark.points,
            "max_score": mark.points_max,
            "status": "failed" if mark.failure else "passed",
            "output": mark.failure,
        }
        for mark in graded.marks
    ]
    return {
        "score": graded.points,
        "output": "\n".join(graded.remarks),
        "output_format": "text",
        "test_output_format": "text",
        "tests": tests,
    }
