"""
``multipaxos course``: write a student's starter files, or grade a class's submissions.

Students build a Paxos server in six milestones. To *attack* a server is to test it under faults.
"""

import json
import math
import os
import re
import shlex
import shutil
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.framework.entry_point import BadInputError, report_write_errors
from multipaxos.cli.framework.parameters import (
    directory_option,
    file_option,
    number_option,
    refuse_options,
    seconds_option,
)
from multipaxos.configuration.advice import shell_quote
from multipaxos.instruments.attack.process import CannotStartError
from multipaxos.instruments.course.grading import (
    Grade,
    GradingScheme,
    csv_header,
    csv_row,
    grade,
    gradescope_results,
)
from multipaxos.instruments.course.lms_exports import read_export
from multipaxos.instruments.course.milestones import MILESTONES, Milestone
from multipaxos.instruments.course.starter import LANGUAGES
from multipaxos.instruments.course.student_program import unpack_program
from multipaxos.instruments.course.submissions import (
    ExportError,
    Submission,
    read_single_submission,
)
from multipaxos.system.platforms import IS_WINDOWS
from multipaxos.trace import printable
from multipaxos.trace.descriptions.values import pluralize

USAGE = (
    "Use 'course', 'course start python', 'course start javascript' or 'course grade FOLDER', not "
    "'course {typed}'."
)
UNSAFE_IN_FILE_NAME = re.compile(r'[\x00-\x1f/\\:*?"<>|]|^\.|[. ]$')
FOLDER_LENGTH_MAX = 60


@click.command()
@click.argument("words", metavar="[start LANGUAGE|grade FOLDER]", nargs=-1)
@click.option(
    "--points",
    metavar="LIST",
    help="The milestones to grade and their points, such as 1=10,2=10,3=30. Default: all six.",
)
@click.option(
    "--seed", metavar="TEXT", default="1", help="Grade with other runs than students see."
)
@number_option(
    "--runs",
    within=(1, 10**9),
    help="The number of runs for each workload. Default: the milestone's.",
)
@click.option(
    "--command",
    metavar="LINE",
    help="Run this in each student's folder. Default: their server.py or server.js.",
)
@seconds_option(
    "--timeout",
    default=10.0,
    help="How long a node may take to start, or for one event. Default: 10.",
)
@seconds_option(
    "--time-limit",
    default=1800.0,
    help="How long one milestone of one student may take. Default: 1800.",
)
@click.option("--one", is_flag=True, help="FOLDER is the hand-in of one student.")
@click.option(
    "--layout",
    metavar="NAME",
    help="Whose each file is: moodle, blackboard, canvas, gradescope, plain, or a template such as "
    "'{student}_{file}'. Default: what the names show, if they leave no doubt.",
)
@click.option("--dry-run", is_flag=True, help="List each student's files, and grade nobody.")
@file_option("--csv", help="Write the grades to FILE, for a spreadsheet.")
@directory_option(
    "--gradescope",
    help="Write DIR/STUDENT/results.json for Gradescope; with --one, DIR/results.json.",
)
def course(words: tuple[str, ...], **options: Any) -> None:
    """
    List the milestones of the course.

    "start python" or "start javascript" writes a starter into the current folder.

    "grade FOLDER" attacks each student's server. FOLDER is a folder or a zip file, as a learning
    platform exports it. The options are for grading. Students' programs run unconfined, with all
    your rights: grade in a container or on a spare machine.
    """
    if words[:1] != ("grade",):
        refuse_options(options, "{option} is only for 'course grade FOLDER'.")
    if options["one"]:
        refuse_options(["layout"], "{option} does not go with --one: leave out one of the two.")
    match words:
        case ():
            _list_milestones()
        case ("start", language) if language.lower() in LANGUAGES:
            _write_starter(language.lower())
        case ("grade", folder):
            _grade(Path(folder), options)
        case _:
            raise BadInputError(USAGE.format(typed=printable(" ".join(words))))


def _list_milestones() -> None:
    for milestone in MILESTONES:
        click.echo(f"{milestone.number}  {milestone.title:<20}{milestone.points} points")
    click.echo("\nBegin with: multipaxos course start python")


def _write_starter(name: str) -> None:
    language = LANGUAGES[name]
    server = language.server_file
    library = language.library_file
    if os.path.lexists(library):
        raise BadInputError(f"{library} exists, so nothing was written. Use an empty folder.")
    server_template, library_template = language.files
    if os.path.lexists(server):
        files = [library_template]
        prefix = f"Kept your {server}, and wrote"
    else:
        files = [server_template, library_template]
        prefix = f"Wrote {server}, which is yours, and"
    for file in files:
        with report_write_errors(Path(file.name)):
            shutil.copyfile(file, file.name)
    click.echo(f"{prefix} {library}, the plumbing.")
    click.echo(
        f"Then: multipaxos attack --milestone 1 -- {language.interpreter} {shell_quote(server)}"
    )


def _split_command_line(line: str) -> list[str]:
    """Split a command *line*, and remove its quotes. Raises ValueError."""
    lexer = shlex.shlex(line, posix=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    if IS_WINDOWS:  # Windows paths may contain backslashes and apostrophes.
        lexer.escape = ""
        lexer.quotes = '"'
    return [*lexer]


def _grade(export: Path, options: dict[str, Any]) -> None:
    try:
        command = _split_command_line(options["command"] or "")
    except ValueError as error:
        raise BadInputError(f"--command cannot be split into words: {error}.") from error
    scheme = GradingScheme(
        points=_parse_points(options["points"]),
        seed=options["seed"],
        command=command,
        runs=options["runs"],
        timeout_seconds=options["timeout"],
        seconds_max=options["time_limit"],
    )
    try:
        if options["one"]:
            submissions = [read_single_submission(export)]
        else:
            submissions = _read_submissions(export, options)
    except ExportError as error:
        raise BadInputError(printable(str(error))) from error
    if options["dry_run"]:
        for submission in submissions:
            _preview(submission, command)
        return
    # Open the output first, so that an unwritable file is reported before grading starts.
    results = _GradeWriter(scheme, options)
    click.echo("The students' programs run unconfined, with all your rights.")
    total = sum(scheme.points.values())
    not_run = []
    for submission in submissions:
        graded = grade(submission, scheme)
        _print_with_notes(f"{graded.student}: {graded.points:g} of {total:g} points", graded.notes)
        results.add(graded)
        if not graded.has_run:
            not_run.append(f"{graded.student}: {' '.join(graded.notes)}")
    ambiguities = [
        f"{entry.student}: {' '.join(entry.ambiguities)}"
        for entry in submissions
        if entry.ambiguities
    ]
    if ambiguities:
        _print_with_notes(
            "These students handed in several versions, so check which one counts:", ambiguities
        )
    if not_run:
        _print_with_notes(
            "No server of these students ran, so look at their files before they get 0:", not_run
        )


def _preview(submission: Submission, command: list[str]) -> None:
    """List the files of *submission*, and the problems that show without running them."""
    entries = dict.fromkeys(file.path.parts[0] for _, file in submission.files)
    try:
        with unpack_program(submission, command):
            notes = submission.remarks
    except CannotStartError as error:
        notes = [*submission.remarks, f"It would not be run: {error}"]
    _print_with_notes(f"{submission.student}: {', '.join(entries) or 'nothing'}", notes)


def _read_submissions(path: Path, options: dict[str, Any]) -> list[Submission]:
    export = read_export(path, options["layout"], has_command=bool(options["command"]))
    if export.unused:
        _print_with_notes("Not graded:", export.unused)
    if not export.submissions:
        raise ExportError(f"{path} holds no hand-ins.")
    count = pluralize(len(export.submissions), "hand-in")
    _print_with_notes(f"Found {count}, in the layout {' and '.join(export.layouts)}.", [])
    return export.submissions


def _print_with_notes(line: str, notes: list[str]) -> None:
    click.echo("\n  ".join(map(printable, [line, *notes])))


def _parse_points(option_value: str | None) -> dict[Milestone, float]:
    if option_value is None:
        return {milestone: milestone.points for milestone in MILESTONES}
    by_number = {str(milestone.number): milestone for milestone in MILESTONES}
    points: dict[Milestone, float] = {}
    for item in option_value.split(","):
        number, _, amount = (part.strip() for part in item.partition("="))
        try:
            milestone = by_number.pop(number)
            points[milestone] = float(amount) if amount else milestone.points
        except (KeyError, ValueError):
            milestone = None
        if milestone is None or not 0 <= points[milestone] < math.inf:
            raise BadInputError(
                f'--points cannot use "{printable(item)}": name each milestone from 1 to 6 at most '
                "once, as in 1=10,2=7.5."
            )
    return points


class _GradeWriter:
    """Writes each grade as it comes."""

    def __init__(self, scheme: GradingScheme, options: dict[str, Any]) -> None:
        self._csv_path: Path | None = options["csv"]
        self._gradescope_folder: Path | None = options["gradescope"]
        self._is_single_student = options["one"]
        self._pending_header = csv_header(scheme)
        self._used_names: set[str] = set()
        """The names of the students' folders so far."""
        if self._csv_path is not None:
            with report_write_errors(self._csv_path):
                self._csv_path.open("ab").close()
        if self._gradescope_folder is not None:
            with report_write_errors(self._gradescope_folder):
                self._gradescope_folder.mkdir(parents=True, exist_ok=True)

    def add(self, graded: Grade) -> None:
        if self._csv_path is not None:
            mode = "wb" if self._pending_header else "ab"
            with report_write_errors(self._csv_path), self._csv_path.open(mode) as table:
                table.write((self._pending_header + csv_row(graded)).encode(errors="replace"))
            self._pending_header = ""
        if self._gradescope_folder is not None:
            folder = self._gradescope_folder
            if not self._is_single_student:
                folder /= self._unique_folder_name(graded.student)
            with report_write_errors(folder):
                folder.mkdir(exist_ok=True)
                results = json.dumps(gradescope_results(graded), indent=2)
                (folder / "results.json").write_text(f"{results}\n", encoding="utf-8")

    def _unique_folder_name(self, student: str) -> str:
        """Return a folder name for *student* that is valid and unique on any file system."""
        name = UNSAFE_IN_FILE_NAME.sub("_", student[:FOLDER_LENGTH_MAX])
        while name.casefold() in self._used_names:
            name = f"{name}_{len(self._used_names)}"
        self._used_names.add(name.casefold())
        return name
