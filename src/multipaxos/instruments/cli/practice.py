"""``multipaxos practice``: write a part of the protocol, and have it attacked."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from multipaxos.cli.entry import EXIT_FAILED, BadInputError, FailedError
from multipaxos.cli.output import open_console
from multipaxos.text_file import TextFileError, read_text
from multipaxos.trace import printable

if TYPE_CHECKING:
    from multipaxos.instruments.practice.assessment import Outcome
    from multipaxos.instruments.practice.exercise import Exercises


USAGE = (
    "Use 'practice', 'practice start EXERCISE', 'practice check EXERCISE' or 'practice grade "
    "FOLDER [EXERCISE]...', not 'practice {typed}'."
)


@click.command(short_help="Write a part of Paxos yourself, and test it under attack.")
@click.argument("deed", metavar="[start|check|grade]", required=False)
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option("--csv", "as_csv", is_flag=True, help="Print grades for a spreadsheet.")
def practice(deed: str | None, names: tuple[str, ...], as_csv: bool) -> None:
    """
    List the exercises, and your progress in the current folder.

    "start promise" writes promise.py, which explains the rule and has a function for you to write.
    "check promise" tests it on a few cases, then attacks it: in every order of events, or in runs
    with faults. If it finds a mistake, it shows a short run that proves it, here and in the lab.

    "grade FOLDER" checks many solutions: each student has a file or a folder in FOLDER.

    Each solution runs in its own process, with limits.

    Exit code 0: the solution is right, or the command is done. Exit code 1: it is not right yet.
    Exit code 2: the command is invalid.
    """
    if as_csv and deed != "grade":
        raise BadInputError("--csv is only for grades: use it with 'practice grade FOLDER'.")
    exercises = _exercises()
    match deed, names:
        case None, ():
            _list(exercises)
        case "start", (name,):
            _start(exercises, _known(exercises, name))
        case "check", (name,):
            _check(exercises, _known(exercises, name))
        case "grade", (folder, *wanted):
            chosen = [_known(exercises, name) for name in wanted]
            _grade(exercises, Path(folder), chosen, as_csv=as_csv)
        case _:
            typed = printable(" ".join([deed or "", *names]))
            raise BadInputError(USAGE.format(typed=typed))


def _exercises() -> "Exercises":
    from multipaxos.instruments.practice.catalogue import ExerciseError, exercises

    try:
        return exercises()
    except ExerciseError as error:
        raise BadInputError(str(error)) from error


def _known(exercises: "Exercises", typed: str) -> str:
    """Return the exercise that the user *typed*, perhaps as its file name."""
    name = typed.removesuffix(".py")
    if name not in exercises:
        raise BadInputError(
            f'There is no exercise "{printable(name)}"; choose from: {", ".join(exercises)}.'
        )
    return name


def _list(exercises: "Exercises") -> None:
    from multipaxos.instruments.cli.practice_report import tell_list
    from multipaxos.instruments.practice.progress import progress

    rows = [(name, each.title, progress(Path(), name)) for name, each in exercises.items()]
    tell_list(open_console(), rows)


def _start(exercises: "Exercises", name: str) -> None:
    path = Path(f"{name}.py")
    try:
        with path.open("x", encoding="utf-8") as file:
            file.write(exercises[name].skeleton)
    except FileExistsError as error:
        raise BadInputError(
            f"{path} exists, so it was not overwritten. To start over, rename it first."
        ) from error
    except OSError as error:
        raise FailedError(f"{path} cannot be written: {error.strerror}.") from error
    functions = ", ".join(exercises[name].functions)
    click.echo(f"Wrote {path}: read it, and write {functions}.")
    click.echo(f"Then: multipaxos practice check {name}")


def _check(exercises: "Exercises", name: str) -> None:
    from multipaxos.instruments.cli.practice_report import tell_assessment
    from multipaxos.instruments.practice.assessment import Outcome
    from multipaxos.instruments.practice.subprocess_check import check_apart

    path = Path(f"{name}.py")
    source = _read(path)
    console = open_console()
    assessment, printed = check_apart(name, source)
    _note(name, source, assessment.outcome)
    script = _save_script(name, assessment.script)
    following = next((other for other in exercises if not Path(f"{other}.py").exists()), "")
    tell_assessment(console, assessment, printed=printed, script=script, following=following)
    sys.exit(0 if assessment.outcome is Outcome.RIGHT else EXIT_FAILED)


def _read(path: Path) -> str:
    from multipaxos.instruments.practice.yours import SOURCE_LENGTH_MAX

    try:
        return read_text(path, length_max=SOURCE_LENGTH_MAX)
    except FileNotFoundError as error:
        raise BadInputError(
            f"There is no {path} here: create it with 'multipaxos practice start {path.stem}'."
        ) from error
    except OSError as error:
        raise BadInputError(f"{path} cannot be read: {error.strerror}.") from error
    except TextFileError as error:
        raise BadInputError(f"{path} is not a solution: {error}.") from error


def _note(name: str, source: str, outcome: "Outcome") -> None:
    from multipaxos.instruments.practice.progress import note_progress

    try:
        note_progress(Path(), name, source, outcome)
    except OSError as error:
        click.echo(f"Your progress cannot be saved here: {error.strerror}.", err=True)


def _save_script(name: str, script: str) -> Path | None:
    """Write the run that shows a mistake next to the solution; never overwrite a foreign file."""
    path = Path(f"{name}.run.txt")
    if not script:
        return None
    try:
        if path.exists() and not path.read_text(encoding="utf-8").startswith(f"# What {name}.py"):
            raise FailedError(
                f"{path} exists and is not a run of {name}.py, so it was not overwritten."
            )
        path.write_text(script, encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise FailedError(f"The run cannot be written to {path}: {error}.") from error
    return path


def _grade(exercises: "Exercises", folder: Path, names: Sequence[str], *, as_csv: bool) -> None:
    from multipaxos.instruments.cli.practice_report import tell_grades
    from multipaxos.instruments.practice.grading import grade, table

    if not folder.is_dir():
        shown = printable(str(folder))
        raise BadInputError(f"{shown} is not a folder: name the one with the students' solutions.")
    grades = grade(folder, exercises, names)
    if as_csv:
        click.echo(table(grades), nl=False)
    else:
        tell_grades(open_console(), grades)
