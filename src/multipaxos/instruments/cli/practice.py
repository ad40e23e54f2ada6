"""``multipaxos practice``: write a part of the protocol, and have it attacked."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from textwrap import dedent

import click
from rich.text import Text

from multipaxos.cli.entry import EXIT_FAILED, BadInputError, FailedError, refusing, writing
from multipaxos.cli.output import table
from multipaxos.cli.parameters import read_user_text
from multipaxos.configuration.advice import quoted
from multipaxos.instruments.cli.options import check_replaceable
from multipaxos.instruments.cli.page import INDENT, WIDTH_MAX, Page, labelled
from multipaxos.instruments.practice.assessment import Assessment, Outcome
from multipaxos.instruments.practice.catalogue import ExerciseError, exercises, find_exercise
from multipaxos.instruments.practice.grading import HEAD, as_csv, grade
from multipaxos.instruments.practice.progress import note_progress, progress
from multipaxos.instruments.practice.subprocess_check import check_apart
from multipaxos.instruments.practice.yours import SOURCE_LENGTH_MAX
from multipaxos.trace import printable
from multipaxos.trace.colours import AMBER, GREEN, RED

PRINTED_LINES_MAX = 10

USAGE = (
    "Use 'practice', 'practice start EXERCISE', 'practice check EXERCISE' or 'practice grade "
    "FOLDER [EXERCISE]...', not 'practice {typed}'."
)
STYLES = {
    "right": GREEN,
    "wrong": RED,
    "failed": RED,
    "unwritten": AMBER,
    "missing": AMBER,
    "not right yet": AMBER,
    "changed since it was right": AMBER,
}


@click.command()
@click.argument("action", metavar="[start|check|grade]", required=False)
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option("--csv", "is_csv", is_flag=True, help="Print grades for a spreadsheet.")
@refusing(ExerciseError)
def practice(action: str | None, names: tuple[str, ...], is_csv: bool) -> None:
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
    if is_csv and action != "grade":
        raise BadInputError("--csv is only for grades: use it with 'practice grade FOLDER'.")
    match action, names:
        case None, ():
            _list()
        case "start", (name,):
            _start(_known(name))
        case "check", (name,):
            _check(_known(name))
        case "grade", (folder, *wanted):
            _grade(Path(folder), [_known(name) for name in wanted], is_csv=is_csv)
        case _:
            raise BadInputError(USAGE.format(typed=printable(" ".join([action or "", *names]))))


def _known(typed: str) -> str:
    """Return the exercise that the user *typed*, perhaps as its file name."""
    find_exercise(name := typed.removesuffix(".py"))
    return name


def _start(name: str) -> None:
    path = Path(f"{name}.py")
    if os.path.lexists(path):
        raise BadInputError(
            f"{path} exists, so it was not overwritten. To start over, rename it first."
        )
    with writing(path), path.open("x", encoding="utf-8") as file:
        file.write(find_exercise(name).skeleton)
    functions = ", ".join(find_exercise(name).functions)
    click.echo(f"Wrote {path}: read it, and write {functions}.")
    click.echo(f"Then: multipaxos practice check {name}")


def _check(name: str) -> None:
    path = Path(f"{name}.py")
    if not path.exists():
        raise BadInputError(
            f"There is no {path} here: create it with 'multipaxos practice start {name}'."
        )
    source = read_user_text(path, "a solution", length_max=SOURCE_LENGTH_MAX)
    assessment, printed = check_apart(name, source)
    try:
        note_progress(Path(), name, source, assessment.outcome)
    except OSError as error:
        click.echo(f"Your progress cannot be saved here: {error.strerror}.", err=True)
    script = Path(f"{name}.run.txt") if assessment.script else None
    if script is not None:
        check_replaceable(script, f"a run of {path}", f"# What {path}".encode(), FailedError)
        with writing(script):
            script.write_text(assessment.script, encoding="utf-8")
    following = next((other for other in exercises() if not Path(f"{other}.py").exists()), "")
    tell_assessment(assessment, printed=printed, script=script, following=following)
    sys.exit(0 if assessment.outcome is Outcome.RIGHT else EXIT_FAILED)


def _list() -> None:
    """Print the exercises: name, title, and the user's progress."""
    rows = [(name, each.title, progress(Path(), name)) for name, each in exercises().items()]
    _tell_table([("exercise", "what you write", "progress"), *rows])
    name, _, so_far = next((row for row in rows if row[2] != Outcome.RIGHT), ("", "", ""))
    if name:
        click.echo(f"\nNext: multipaxos practice {'check' if so_far else 'start'} {name}")


def _grade(folder: Path, names: Sequence[str], *, is_csv: bool) -> None:
    """Print the grades of the solutions in *folder*, and how many are right."""
    if not folder.is_dir():
        shown = printable(str(folder))
        raise BadInputError(f"{shown} is not a folder: name the one with the students' solutions.")
    grades = grade(folder, exercises(), names)
    if is_csv:
        click.echo(as_csv(grades), nl=False)
        return
    rows = [each.cells for each in grades]
    _tell_table([HEAD, *rows])
    right = sum(row[2] == Outcome.RIGHT for row in rows)
    click.echo(f"\n{right} of {len(rows)} are right.")


def _tell_table(rows: Sequence[Sequence[str]]) -> None:
    console = Page().console
    lines = table([[Text(cell, STYLES.get(cell, "")) for cell in row] for row in rows])
    lines[0].stylize("bold")
    for line in lines:
        line.truncate(max(console.width, WIDTH_MAX), overflow="ellipsis")
        console.print(line)


def tell_assessment(
    assessment: Assessment, *, printed: str, script: Path | None, following: str
) -> None:
    """Print *assessment*, the output in *printed*, and the next exercise, *following*."""
    page = Page()
    _tell_printed(page, printed)
    if assessment.outcome is Outcome.RIGHT:
        page.say("Right.", style=f"bold {GREEN}")
        page.say(f"Tested and attacked: {printable(assessment.said)}.")
        if following:
            page.say(f"Next: multipaxos practice start {following}")
        return
    page.say(printable(assessment.headline), style=f"bold {RED}")
    for line in assessment.story.splitlines():
        page.say(printable(line), head=INDENT)
    if assessment.situation:
        page.say()
        page.say(printable(assessment.situation))
    if assessment.right:
        page.label("right", printable(assessment.right), GREEN)
        page.label("yours", printable(assessment.yours), RED)
    _tell_code(page, assessment.code)
    if assessment.hint:
        page.label("hint", printable(assessment.hint), AMBER)
    if script is not None:
        page.label("step by step", f"multipaxos lab --script {quoted(script)}")


def _tell_code(page: Page, code: str) -> None:
    """Print the numbered lines of *code*, without the indentation that they share."""
    numbered = [line.partition(": ") for line in code.splitlines()]
    texts = dedent("\n".join(text.expandtabs(4) for *_, text in numbered)).split("\n")
    for (number, *_), text in zip(numbered, texts, strict=False):
        line = labelled(f"line {printable(number)}") + printable(text)
        line.truncate(page.width, overflow="ellipsis")
        page.console.print(line)


def _tell_printed(page: Page, printed: str) -> None:
    lines = printed.splitlines()
    for line in lines[:PRINTED_LINES_MAX]:
        page.console.print(Text(f"| {printable(line)}", style="dim"), soft_wrap=True)
    if len(lines) > PRINTED_LINES_MAX:
        page.console.print(Text("| and more", style="dim"))
