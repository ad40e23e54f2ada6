"""Grades a student's Paxos server by fault injection, and formats grades for CSV or Gradescope."""

import csv
import io
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from multipaxos.instruments.attack.campaign import CampaignResult, run_campaign
from multipaxos.instruments.attack.process import CannotStartError, Program
from multipaxos.instruments.course.milestones import Milestone
from multipaxos.instruments.course.student_program import unpack_program
from multipaxos.instruments.course.submissions import Submission

FORMULA_PREFIXES = ("=", "+", "-", "@", "\t", "\r")
"""A spreadsheet would evaluate a cell that begins with one of these."""

CELL_LENGTH_MAX = 32_000


@dataclass(frozen=True, slots=True, kw_only=True)
class GradingScheme:
    """
    How a class is graded: the *points* for each milestone of the assignment, and a random *seed*.

    *command* is run instead of the detected server file. *runs* overrides each milestone's number
    of runs. The time limit is *timeout_seconds* per event, and *seconds_max* per milestone.
    """

    points: Mapping[Milestone, float]
    seed: str
    command: Sequence[str] = ()
    runs: int | None = None
    timeout_seconds: float
    seconds_max: float


@dataclass(frozen=True, slots=True)
class MilestoneScore:
    """The score for one *milestone*. *failure* is empty if the submission passed."""

    milestone: Milestone
    points_max: float
    failure: str

    @property
    def points(self) -> float:
        """All points, or none."""
        return 0 if self.failure else self.points_max


@dataclass(frozen=True, slots=True)
class Grade:
    """A *student*'s *scores*, *remarks* about their files, and whether their server *has_run*."""

    student: str
    scores: Sequence[MilestoneScore]
    remarks: Sequence[str]
    has_run: bool

    @property
    def points(self) -> float:
        """The sum over all milestones."""
        return sum(score.points for score in self.scores)

    @property
    def notes(self) -> list[str]:
        """The remarks, and the first line of each distinct failure."""
        milestones_by_failure: dict[str, list[str]] = {}
        for score in self.scores:
            if score.failure:
                reason = score.failure.split("\n")[0]
                milestones_by_failure.setdefault(reason, []).append(str(score.milestone.number))
        notes = list(self.remarks)
        for reason, numbers in milestones_by_failure.items():
            label = "Milestones" if len(numbers) > 1 else "Milestone"
            notes.append(f"{label} {', '.join(numbers)}: {reason}")
        return notes


def grade(submission: Submission, scheme: GradingScheme) -> Grade:
    """Test a copy of *submission* against each milestone of *scheme*."""
    try:
        with unpack_program(submission, scheme.command) as (folder, command):
            outcomes = [
                _test_milestone(command, folder, milestone, scheme) for milestone in scheme.points
            ]
        failures = [_describe_failure(outcome) for outcome in outcomes]
        has_run = any(outcome.runs for outcome in outcomes)
    except CannotStartError as error:
        failures = [f"Not run: {error}"] * len(scheme.points)
        has_run = False
    scores = [
        MilestoneScore(milestone, points_max, reason)
        for (milestone, points_max), reason in zip(scheme.points.items(), failures, strict=True)
    ]
    return Grade(submission.student, scores, submission.remarks, has_run)


def _test_milestone(
    command: Sequence[str], folder: Path, milestone: Milestone, scheme: GradingScheme
) -> CampaignResult:
    with Program(
        command,
        folder=folder,
        timeout_seconds=scheme.timeout_seconds,
        seconds_max=scheme.seconds_max,
    ) as program:
        # A campaign is a series of test runs, one for each setup. In lockstep, the program handles
        # one event at a time, in virtual time. A failing run is not minimized.
        return run_campaign(
            program,
            lambda is_lockstep: milestone.setups(scheme.seed, scheme.runs, is_lockstep=is_lockstep),
            shrinks=False,
        )


def _describe_failure(outcome: CampaignResult) -> str:
    violation = outcome.last_run.violation
    if violation is None:
        return ""
    # The first line goes into the table, and a missing module shows only in the log.
    errors = [line for line in violation.log if "Error" in line and not outcome.runs]
    first_line = " ".join([str(violation), *errors[-1:]])
    return "\n".join([first_line, *violation.log])


def csv_header(scheme: GradingScheme) -> str:
    """Return the first line of the table. A byte-order mark tells Excel that it is in UTF-8."""
    milestones = [f"milestone {milestone.number}" for milestone in scheme.points]
    return "\ufeff" + _csv_line(["student", *milestones, "total", "notes"])


def csv_row(graded: Grade) -> str:
    """Return the line of the table for *graded*."""
    points = [f"{score.points:g}" for score in graded.scores]
    notes = " ".join(graded.notes)[:CELL_LENGTH_MAX]
    return _csv_line([graded.student, *points, f"{graded.points:g}", notes])


def _csv_line(cells: Sequence[str]) -> str:
    text = io.StringIO()
    csv.writer(text).writerow(map(_escape_formula, cells))
    return text.getvalue()


def _escape_formula(cell: str) -> str:
    return f"'{cell}" if cell.startswith(FORMULA_PREFIXES) else cell


def gradescope_results(graded: Grade) -> dict[str, object]:
    """Return *graded* as the ``results.json`` of a Gradescope autograder."""
    tests = [
        {
            "number": str(score.milestone.number),
            "name": score.milestone.title,
            "score": score.points,
            "max_score": score.points_max,
            "status": "failed" if score.failure else "passed",
            "output": score.failure,
        }
        for score in graded.scores
    ]
    return {
        "score": graded.points,
        "output": "\n".join(graded.remarks),
        "output_format": "text",
        "test_output_format": "text",
        "tests": tests,
    }
