"""``multipaxos course``: begin your own multi-Paxos, or grade a class's."""

import json
import math
import os
import re
import shlex
import shutil
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.entry import BadInputError, writing
from multipaxos.cli.parameters import (
    directory_option,
    file_option,
    number_option,
    refuse_options,
    seconds_option,
)
from multipaxos.configuration.advice import quoted
from multipaxos.instruments.attack.process import CannotStartError
from multipaxos.instruments.course.exports import read_export
from multipaxos.instruments.course.grading import (
    Grade,
    Scheme,
    csv_head,
    csv_row,
    for_gradescope,
    grade,
)
from multipaxos.instruments.course.hand_ins import ExportError, HandIn, one_hand_in
from multipaxos.instruments.course.milestones import MILESTONES, Milestone
from multipaxos.instruments.course.program import program_of
from multipaxos.instruments.course.starter import LANGUAGES
from multipaxos.system.platforms import IS_WINDOWS
from multipaxos.trace import printable
from multipaxos.trace.words.values import counted

USAGE = (
    "Use 'course', 'course start python', 'course start javascript' or 'course grade FOLDER', not "
    "'course {typed}'."
)
UNSAFE = re.compile(r'[\x00-\x1f/\\:*?"<>|]|^\.|[. ]$')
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
            _list()
        case ("start", language) if language.lower() in LANGUAGES:
            _start(language.lower())
        case ("grade", folder):
            _grade(Path(folder), options)
        case _:
            raise BadInputError(USAGE.format(typed=printable(" ".join(words))))


def _list() -> None:
    for milestone in MILESTONES:
        click.echo(f"{milestone.number}  {milestone.title:<20}{milestone.points} points")
    click.echo("\nBegin with: multipaxos course start python")


def _start(name: str) -> None:
    language = LANGUAGES[name]
    server, plumbing = language.server, language.plumbing
    if os.path.lexists(plumbing):
        raise BadInputError(f"{plumbing} exists, so nothing was written. Use an empty folder.")
    has_server = os.path.lexists(server)
    for file in language.files[1:] if has_server else language.files:
        with writing(Path(file.name)):
            shutil.copyfile(file, file.name)
    first = (
        f"Kept your {server}, and wrote" if has_server else f"Wrote {server}, which is yours, and"
    )
    click.echo(f"{first} {plumbing}, the plumbing.")
    click.echo(f"Then: multipaxos attack --milestone 1 -- {language.interpreter} {quoted(server)}")


def _words_of(line: str) -> list[str]:
    """Split a command *line*, and remove its quotes. Raises ValueError."""
    words = shlex.shlex(line, posix=True)
    words.whitespace_split = True
    words.commenters = ""
    if IS_WINDOWS:  # Backslashes and apostrophes are parts of its paths.
        words.escape = ""
        words.quotes = '"'
    return [*words]


def _grade(export: Path, options: dict[str, Any]) -> None:
    try:
        command = _words_of(options["command"] or "")
    except ValueError as error:
        raise BadInputError(f"--command cannot be split into words: {error}.") from error
    scheme = Scheme(
        points=_points(options["points"]),
        seed=options["seed"],
        command=command,
        runs=options["runs"],
        timeout_seconds=options["timeout"],
        seconds_max=options["time_limit"],
    )
    try:
        students = [one_hand_in(export)] if options["one"] else _class_in(export, options)
    except ExportError as error:
        raise BadInputError(printable(str(error))) from error
    if options["dry_run"]:
        for hand_in in students:
            _preview(hand_in, command)
        return
    results = _Results(scheme, options)  # A file that cannot be written shows now, not in an hour.
    click.echo("The students' programs run unconfined, with all your rights.")
    total = sum(scheme.points.values())
    not_run = []
    for hand_in in students:
        graded = grade(hand_in, scheme)
        _tell(f"{graded.student}: {graded.points:g} of {total:g} points", graded.notes)
        results.add(graded)
        if not graded.has_run:
            not_run.append(f"{graded.student}: {' '.join(graded.notes)}")
    if doubts := [f"{each.student}: {' '.join(each.doubts)}" for each in students if each.doubts]:
        _tell("These students handed in several versions, so check which one counts:", doubts)
    if not_run:
        _tell("No server of these students ran, so look at their files before they get 0:", not_run)


def _preview(hand_in: HandIn, command: list[str]) -> None:
    """List the files of *hand_in*, with all that can be said without running them."""
    entries = dict.fromkeys(file.path.parts[0] for _, file in hand_in.files)
    try:
        with program_of(hand_in, command):
            notes = hand_in.remarks
    except CannotStartError as error:
        notes = [*hand_in.remarks, f"It would not be run: {error}"]
    _tell(f"{hand_in.student}: {', '.join(entries) or 'nothing'}", notes)


def _class_in(path: Path, options: dict[str, Any]) -> list[HandIn]:
    export = read_export(path, options["layout"], has_command=bool(options["command"]))
    if export.unused:
        _tell("Not graded:", export.unused)
    if not export.hand_ins:
        raise ExportError(f"{path} holds no hand-ins.")
    count = counted(len(export.hand_ins), "hand-in")
    _tell(f"Found {count}, in the layout {' and '.join(export.layouts)}.", [])
    return export.hand_ins


def _tell(line: str, notes: list[str]) -> None:
    click.echo("\n  ".join(map(printable, [line, *notes])))


def _points(typed: str | None) -> dict[Milestone, float]:
    if typed is None:
        return {milestone: milestone.points for milestone in MILESTONES}
    by_number = {str(milestone.number): milestone for milestone in MILESTONES}
    points: dict[Milestone, float] = {}
    for item in typed.split(","):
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


class _Results:
    """Writes each grade as it comes."""

    def __init__(self, scheme: Scheme, options: dict[str, Any]) -> None:
        self._table: Path | None = options["csv"]
        self._folder: Path | None = options["gradescope"]
        self._is_for_one = options["one"]
        self._head = csv_head(scheme)
        self._taken: set[str] = set()
        """The names of the students' folders so far."""
        if self._table is not None:
            with writing(self._table):
                self._table.open("ab").close()
        if self._folder is not None:
            with writing(self._folder):
                self._folder.mkdir(parents=True, exist_ok=True)

    def add(self, graded: Grade) -> None:
        if self._table is not None:
            with writing(self._table), self._table.open("wb" if self._head else "ab") as table:
                table.write((self._head + csv_row(graded)).encode(errors="replace"))
            self._head = ""
        if self._folder is not None:
            folder = self._folder / ("" if self._is_for_one else self._free_name(graded.student))
            with writing(folder):
                folder.mkdir(exist_ok=True)
                results = json.dumps(for_gradescope(graded), indent=2)
                (folder / "results.json").write_text(f"{results}\n", encoding="utf-8")

    def _free_name(self, student: str) -> str:
        """Return a name for the folder of *student* that any file system keeps apart."""
        name = UNSAFE.sub("_", student[:FOLDER_LENGTH_MAX])
        while name.casefold() in self._taken:
            name = f"{name}_{len(self._taken)}"
        self._taken.add(name.casefold())
        return name
