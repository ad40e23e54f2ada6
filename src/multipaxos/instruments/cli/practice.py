"""``multipaxos practice``: exercises in which a student writes a part of Paxos and tests it."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from textwrap import dedent

import click
from rich.text import Text

from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    BadInputError,
    CliFailureError,
    as_bad_input,
    report_write_errors,
)
from multipaxos.cli.framework.output import table
from multipaxos.cli.framework.parameters import read_user_text
from multipaxos.configuration.advice import shell_quote
from multipaxos.instruments.cli.options import check_safe_to_overwrite
from multipaxos.instruments.cli.printer import INDENT, WIDTH_MAX, Printer, label_prefix
from multipaxos.instruments.practice.assessment import Assessment, Outcome
from multipaxos.instruments.practice.catalogue import ExerciseError, exercises, find_exercise
from multipaxos.instruments.practice.grading import COLUMN_NAMES, as_csv, grade
from multipaxos.instruments.practice.progress import describe_progress, record_progress
from multipaxos.instruments.practice.subprocess_check import check_in_subprocess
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
@as_bad_input(ExerciseError)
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
            _list_exercises()
        case "start", (name,):
            _write_skeleton(_parse_exercise_name(name))
        case "check", (name,):
            _check(_parse_exercise_name(name))
        case "grade", (folder, *exercise_names):
            _grade(
                Path(folder), [_parse_exercise_name(name) for name in exercise_names], is_csv=is_csv
            )
        case _:
            raise BadInputError(USAGE.format(typed=printable(" ".join([action or "", *names]))))


def _parse_exercise_name(argument: str) -> str:
    """Return the name of the exercise in *argument*, which may be its file name."""
    name = argument.removesuffix(".py")
    find_exercise(name)  # Raises ExerciseError if it is unknown.
    return name


def _write_skeleton(name: str) -> None:
    path = Path(f"{name}.py")
    if os.path.lexists(path):
        raise BadInputError(
            f"{path} exists, so it was not overwritten. To start over, rename it first."
        )
    with report_write_errors(path), path.open("x", encoding="utf-8") as file:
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
    assessment, output = check_in_subprocess(name, source)
    try:
        record_progress(Path(), name, source, assessment.outcome)
    except OSError as error:
        click.echo(f"Your progress cannot be saved here: {error.strerror}.", err=True)
    # This script replays the failing simulation in the lab, our browser UI.
    script = Path(f"{name}.run.txt") if assessment.script else None
    if script is not None:
        check_safe_to_overwrite(
            script, f"a run of {path}", f"# What {path}".encode(), CliFailureError
        )
        with report_write_errors(script):
            script.write_text(assessment.script, encoding="utf-8")
    next_exercise = next((other for other in exercises() if not Path(f"{other}.py").exists()), "")
    print_assessment(assessment, output=output, script=script, next_exercise=next_exercise)
    exit_code = 0 if assessment.outcome is Outcome.RIGHT else EXIT_FAILED
    sys.exit(exit_code)


def _list_exercises() -> None:
    """Print the exercises: name, title, and the user's progress."""
    rows = [
        (name, exercise.title, describe_progress(Path(), name))
        for name, exercise in exercises().items()
    ]
    _print_table([("exercise", "what you write", "progress"), *rows])
    for name, _, status in rows:
        if status != Outcome.RIGHT:
            action = "check" if status else "start"
            click.echo(f"\nNext: multipaxos practice {action} {name}")
            return


def _grade(folder: Path, names: Sequence[str], *, is_csv: bool) -> None:
    """Print the grades of the solutions in *folder*, and how many are right."""
    if not folder.is_dir():
        folder_name = printable(str(folder))
        raise BadInputError(
            f"{folder_name} is not a folder: name the one with the students' solutions."
        )
    grades = grade(folder, exercises(), names)
    if is_csv:
        click.echo(as_csv(grades), nl=False)
        return
    rows = [result.cells for result in grades]
    _print_table([COLUMN_NAMES, *rows])
    correct_count = sum(outcome == Outcome.RIGHT for _, _, outcome, *_ in rows)
    click.echo(f"\n{correct_count} of {len(rows)} are right.")


def _print_table(rows: Sequence[Sequence[str]]) -> None:
    console = Printer().console
    lines = table([[Text(cell, STYLES.get(cell, "")) for cell in row] for row in rows])
    lines[0].stylize("bold")
    for line in lines:
        line.truncate(max(console.width, WIDTH_MAX), overflow="ellipsis")
        console.print(line)


def print_assessment(
    assessment: Assessment, *, output: str, script: Path | None, next_exercise: str
) -> None:
    """Print the solution's own *output*, its *assessment*, and what to do next."""
    printer = Printer()
    _print_solution_output(printer, output)
    if assessment.outcome is Outcome.RIGHT:
        printer.print("Right.", style=f"bold {GREEN}")
        test_summary = printable(assessment.said)
        printer.print(f"Tested and attacked: {test_summary}.")
        if next_exercise:
            printer.print(f"Next: multipaxos practice start {next_exercise}")
        return
    printer.print(printable(assessment.headline), style=f"bold {RED}")
    counterexample_steps = assessment.story.splitlines()
    for line in counterexample_steps:
        printer.print(printable(line), prefix=INDENT)
    if assessment.situation:
        # Describe the first failed test case. Its expected and actual answers follow.
        printer.print()
        printer.print(printable(assessment.situation))
    if assessment.right:
        printer.print_field("right", printable(assessment.right), GREEN)
        printer.print_field("yours", printable(assessment.yours), RED)
    _print_code(printer, assessment.code)
    if assessment.hint:
        printer.print_field("hint", printable(assessment.hint), AMBER)
    if script is not None:
        printer.print_field("step by step", f"multipaxos lab --script {shell_quote(script)}")


def _print_code(printer: Printer, code: str) -> None:
    """Print the numbered lines of *code*, without the indentation that they share."""
    numbered = [line.partition(": ") for line in code.splitlines()]
    source_lines = dedent("\n".join(text.expandtabs(4) for *_, text in numbered)).split("\n")
    for (number, *_), text in zip(numbered, source_lines, strict=False):
        line = label_prefix(f"line {printable(number)}") + printable(text)
        line.truncate(printer.width, overflow="ellipsis")
        printer.console.print(line)


def _print_solution_output(printer: Printer, output: str) -> None:
    lines = output.splitlines()
    for line in lines[:PRINTED_LINES_MAX]:
        printer.console.print(Text(f"| {printable(line)}", style="dim"), soft_wrap=True)
    if len(lines) > PRINTED_LINES_MAX:
        printer.console.print(Text("| and more", style="dim"))
