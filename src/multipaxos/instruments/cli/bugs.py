"""``multipaxos bugs``: the bugs that can be switched on."""

import dataclasses
import inspect
import json
import textwrap
from collections.abc import Iterator
from typing import Any

import click
from rich.text import Text

from multipaxos.cli.output import open_console
from multipaxos.cli.parameters import json_option
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.bug import Counterexample
from multipaxos.instruments.cli.options import bug_named
from multipaxos.instruments.invariants.names import RULES
from multipaxos.trace.colours import ERROR_STYLE
from multipaxos.trace.words.values import capitalized

PROSE_WIDTH_MAX = 80
"""Longer lines are hard to read."""

GAP = "  "
TITLES = ("bug", "breaks", "what it does")


@click.command(short_help="List the bugs that can be switched on, or describe one.")
@click.argument("name", metavar="[BUG]", required=False)
@json_option
def bugs(name: str | None, as_json: bool) -> None:
    """
    List the bugs that can be switched on with --bug, or describe BUG.

    Each is a few lines on top of the correct code. The description says what is wrong, which rule
    it breaks, where it occurs in practice, and which commands find it.
    """
    bug = None if name is None else bug_named(name)
    if as_json:
        told = list(map(described, BUGS.values())) if bug is None else described(bug)
        click.echo(json.dumps(told))
        return
    console = open_console()
    width = min(console.width, PROSE_WIDTH_MAX)
    for line in table(width) if bug is None else story(bug, width):
        console.print(line)


def described(bug: Bug) -> dict[str, Any]:
    """Return everything about *bug* as JSON values."""
    return {
        "name": bug.name,
        "summary": bug.summary,
        "mistake": bug.mistake,
        "rule": bug.rule,
        "met": bug.met,
        "breaks": list(bug.breaks),
        "master": bug.master,
        "commands": list(bug.commands),
        "not_explored": bug.not_explored,
        "not_simulated": bug.not_simulated,
        "shortest": [dataclasses.asdict(example) for example in bug.shortest],
        "code": code_of(bug),
    }


NUMBERS_MAX = 3
"""The list shows at most this many; the description of a bug shows all."""

# -- the list --------------------------------------------------------------------------------------


def table(width: int) -> Iterator[Text]:
    """Yield the lines of the list, at most *width* wide unless a single word is longer."""
    rows = [
        (bug.name, " ".join(numbers_of(bug).split()[:NUMBERS_MAX]), bug.summary.rstrip("."))
        for bug in BUGS.values()
    ]
    first, second = (max(len(row[column]) for row in (TITLES, *rows)) for column in (0, 1))
    indent = first + second + 2 * len(GAP)
    yield Text(f"{TITLES[0]:<{first}}{GAP}{TITLES[1]:<{second}}{GAP}{TITLES[2]}", style="bold")
    for name, numbers, summary in rows:
        lines = textwrap.wrap(summary, max(20, width - indent))
        yield Text.assemble(
            (f"{name:<{first}}", "bold"), GAP, (f"{numbers:<{second}}", ERROR_STYLE), GAP, lines[0]
        )
        yield from (Text(" " * indent + line) for line in lines[1:])


def numbers_of(bug: Bug) -> str:
    """Return the numbers of the invariants that *bug* breaks: ``I3 I1``."""
    return " ".join(name.split()[0] for name in bug.breaks)


# -- one bug ---------------------------------------------------------------------------------------


def story(bug: Bug, width: int) -> Iterator[Text]:
    """Yield the description of *bug*, at most *width* wide, and its code."""
    yield Text.assemble((bug.name, "bold"), f": {bug.summary}")
    for title, paragraphs in (
        ("mistake", [bug.mistake]),
        ("rule", [bug.rule]),
        ("seen", [bug.met]),
        ("breaks", [f"{name}: {RULES[name]}" for name in bug.breaks]),
        (
            "found by",
            [*(f"`{command}`" for command in bug.commands), bug.not_explored, bug.not_simulated],
        ),
        ("shortest", [in_words(example) for example in bug.shortest]),
    ):
        if any(paragraphs):
            yield Text()
            yield from _section(title, paragraphs, width)
    yield Text()
    yield from (Text(line, style="dim") for line in code_of(bug).splitlines())


def in_words(example: Counterexample) -> str:
    """Describe the shortest run that shows a bug."""
    return (
        f"{example.steps} steps until {example.breaks} breaks, found after "
        f"{example.states:,} states"
    )


def _section(title: str, paragraphs: list[str], width: int) -> Iterator[Text]:
    indent = len("shortest") + len(GAP)
    head = f"{title:<{indent}}"
    for paragraph in paragraphs:
        sentence = capitalized(paragraph)
        for line in textwrap.wrap(sentence, max(20, width - indent), break_on_hyphens=False):
            yield Text.assemble((head, "bold"), line)
            head = " " * indent


def code_of(bug: Bug) -> str:
    """Return the code of *bug* without its docstring, or a note if the source is missing."""
    culprit = bug.culprit
    try:
        source = inspect.getsource(culprit)
    except OSError:
        return "The source is not installed here."
    head, quotes, rest = source.partition('    """')
    _, _, body = rest.partition('"""\n')
    return (head + body.lstrip("\n")).rstrip() if quotes else source.rstrip()
