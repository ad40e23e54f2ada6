"""Print the results of ``multipaxos practice``."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from textwrap import dedent, wrap

from rich.console import Console
from rich.text import Text

from multipaxos.instruments.cli.simulate_report import INDENT, LABEL_WIDTH, Page
from multipaxos.instruments.practice.assessment import Assessment, Outcome
from multipaxos.instruments.practice.grading import HEAD, Grade
from multipaxos.trace import printable
from multipaxos.trace.colours import AMBER, GREEN, RED

GAP = "  "
WIDTH_MIN = 80
PRINTED_LINES_MAX = 10
STYLES = {
    "right": GREEN,
    "wrong": RED,
    "failed": RED,
    "unwritten": AMBER,
    "missing": AMBER,
    "not right yet": AMBER,
    "changed since it was right": AMBER,
}


def tell_list(console: Console, rows: Sequence[tuple[str, str, str]]) -> None:
    """Print the exercises: name, title, and the user's progress."""
    _tell_table(console, [("exercise", "what you write", "progress"), *rows])
    name, _, so_far = next((row for row in rows if row[2] != Outcome.RIGHT), ("", "", ""))
    if name:
        console.print()
        console.print(Text(f"Next: multipaxos practice {'check' if so_far else 'start'} {name}"))


def tell_grades(console: Console, grades: Iterable[Grade]) -> None:
    """Print *grades* as a table, and how many are right."""
    rows = [each.cells for each in grades]
    _tell_table(console, [HEAD, *rows])
    right = sum(row[2] == Outcome.RIGHT for row in rows)
    console.print()
    console.print(Text(f"{right} of {len(rows)} are right."))


def _tell_table(console: Console, rows: Sequence[Sequence[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for place, row in enumerate(rows):
        cells = [cell.ljust(width) for cell, width in zip(row, widths, strict=True)]
        line = Text(GAP.join(cells).rstrip(), style="bold" if place == 0 else "")
        for cell in row:
            if cell in STYLES:
                line.highlight_words([cell], STYLES[cell])
        line.truncate(max(console.width, WIDTH_MIN), overflow="ellipsis")
        console.print(line, soft_wrap=True)


def tell_assessment(
    console: Console,
    assessment: Assessment,
    *,
    printed: str,
    script: Path | None,
    following: str,
) -> None:
    """Print *assessment*, the output in *printed*, and the next exercise, *following*."""
    page = Page(console)
    _tell_printed(page, printed)
    if assessment.outcome is Outcome.RIGHT:
        page.say("Right.", style=f"bold {GREEN}")
        page.say(f"Tested and attacked: {printable(assessment.said)}.")
        if following:
            page.say(f"Next: multipaxos practice start {following}")
        return
    page.say(printable(assessment.headline), style=f"bold {RED}")
    for line in assessment.story.splitlines():
        for part in wrap(
            printable(line), page.width, initial_indent=INDENT, subsequent_indent=INDENT
        ):
            console.print(Text(part))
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
        page.label("step by step", f"multipaxos lab --script {script}")


def _tell_code(page: Page, code: str) -> None:
    """Print the numbered lines of *code*, without the indentation that they share."""
    numbered = [line.partition(": ") for line in code.splitlines()]
    texts = dedent("\n".join(text.expandtabs(4) for *_, text in numbered)).split("\n")
    for (number, *_), text in zip(numbered, texts, strict=False):
        label = f"line {printable(number)}".ljust(LABEL_WIDTH)
        line = Text.assemble(INDENT, (label, "dim"), printable(text))
        line.truncate(page.width, overflow="ellipsis")
        page.console.print(line)


def _tell_printed(page: Page, printed: str) -> None:
    lines = printed.splitlines()
    for line in lines[:PRINTED_LINES_MAX]:
        page.console.print(Text(f"| {printable(line)}", style="dim"), soft_wrap=True)
    if len(lines) > PRINTED_LINES_MAX:
        page.console.print(Text("| and more", style="dim"))
