"""What ``multipaxos course`` does: list, start and grade."""

import json
import math
import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.instruments.course.grading import Grade, Scheme, as_csv, for_gradescope, grade
from multipaxos.instruments.course.hand_ins import ExportError, hand_ins, one_hand_in
from multipaxos.instruments.course.milestones import MILESTONES, Milestone
from multipaxos.instruments.course.starter import LANGUAGES
from multipaxos.trace import printable

USAGE = (
    "Use 'course', 'course start python', 'course start javascript' or 'course grade FOLDER', not "
    "'course {typed}'."
)


def run_course(words: tuple[str, ...], options: dict[str, Any]) -> None:
    """Do what the *words* after ``course`` ask for."""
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
    try:
        for file in language.files[1:] if has_server else language.files:
            shutil.copyfile(file, file.name)
    except OSError as error:
        raise FailedError(f"{error.filename} cannot be written: {error.strerror}.") from error
    first = (
        f"Kept your {server}, and wrote" if has_server else f"Wrote {server}, which is yours, and"
    )
    click.echo(f"{first} {plumbing}, the plumbing.")
    click.echo(f"Then: multipaxos attack --milestone 1 -- {language.interpreter} {server}")


def _grade(export: Path, options: dict[str, Any]) -> None:
    try:
        command = shlex.split(options["command"] or "", posix=os.name == "posix")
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
        students = [one_hand_in(export)] if options["one"] else hand_ins(export)
    except ExportError as error:
        raise BadInputError(printable(str(error))) from error
    if not students:
        raise BadInputError(f"{printable(str(export))} holds no hand-ins.")
    grades: list[Grade] = []
    _write(grades, scheme, options)  # A file that cannot be written shows now, not in an hour.
    click.echo("The students' programs run unconfined, with all your rights.")
    for hand_in in students:
        grades.append(graded := grade(hand_in, scheme))
        total = sum(scheme.points.values())
        click.echo(f"{printable(graded.student)}: {graded.points:g} of {total:g} points")
        for note in graded.notes:
            click.echo(f"  {printable(note)}")
        _write(grades, scheme, options)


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


def _write(grades: Sequence[Grade], scheme: Scheme, options: dict[str, Any]) -> None:
    """Write the table so far, and the newest grade for Gradescope."""
    table, folder = options["csv"], options["gradescope"]
    try:
        if table is not None and grades:
            # The byte-order mark tells Excel that names are in UTF-8.
            table.write_bytes(as_csv(grades, scheme).encode("utf-8-sig", errors="replace"))
        elif table is not None:
            table.open("ab").close()
        if folder is not None:
            folder.mkdir(parents=True, exist_ok=True)
        if folder is not None and grades:
            folder /= "" if options["one"] else grades[-1].student
            folder.mkdir(exist_ok=True)
            results = json.dumps(for_gradescope(grades[-1]), indent=2)
            (folder / "results.json").write_text(f"{results}\n", encoding="utf-8")
    except OSError as error:
        raise FailedError(f"{error.filename} cannot be written: {error.strerror}.") from error
