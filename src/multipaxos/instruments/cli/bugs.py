"""``multipaxos bugs``: the bugs that can be switched on."""

import dataclasses
import inspect
import json
from typing import Any

import click
from rich.text import Text

from multipaxos.cli.output import GAP
from multipaxos.cli.parameters import json_option
from multipaxos.errors import capitalized
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.beginners import FOR_BEGINNERS
from multipaxos.instruments.bugs.bug import Counterexample
from multipaxos.instruments.bugs.registry import grouped
from multipaxos.instruments.cli.options import bug_named
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.diagram import collapse, stage
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.instruments.invariants.names import ALL_RULES
from multipaxos.instruments.simulation.scenario import Stage
from multipaxos.trace.colours import ERROR_STYLE


@click.command()
@click.argument("name", metavar="[BUG]", required=False)
@json_option
def bugs(name: str | None, as_json: bool) -> None:
    """
    List the bugs that can be switched on with --bug, or describe BUG.

    Each is a few lines on top of the correct code. The description says what is wrong, which rule
    it breaks, where it occurs in practice, and which commands find it. For the first ten, it begins
    with a short run that ends in harm.
    """
    bug = None if name is None else bug_named(name)
    if as_json:
        told = list(map(described, BUGS.values())) if bug is None else described(bug)
        click.echo(json.dumps(told))
    elif bug is None:
        _tell_list(Page())
    else:
        _tell_bug(Page(), bug)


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


def _tell_list(page: Page) -> None:
    width = max(map(len, BUGS)) + len(GAP)
    page.say("what it does", "bold", head=Text(f"{'bug':{width}}{'breaks':12}", "bold"))
    for topic, members in grouped().items():
        page.say()
        page.say(f"{topic}:", "bold underline")
        for bug in members:
            numbers = f"{numbers_of(bug, NUMBERS_MAX):12}", ERROR_STYLE
            head = Text.assemble((f"{bug.name:{width}}", "bold"), numbers)
            page.say(bug.summary.rstrip("."), head=head)


def numbers_of(bug: Bug, count_max: int | None = None) -> str:
    """Return the numbers of the invariants that *bug* breaks: ``I3 I1``."""
    return " ".join(name.split()[0] for name in bug.breaks[:count_max])


# -- one bug ---------------------------------------------------------------------------------------


def _tell_bug(page: Page, bug: Bug) -> None:
    page.console.print(Text.assemble((bug.name, "bold"), f": {bug.summary}"))
    if bug.name in FOR_BEGINNERS:
        _tell_harm(page, bug.name)
    for title, paragraphs in (
        ("mistake", [bug.mistake]),
        ("rule", [bug.rule]),
        ("seen", [bug.met]),
        ("breaks", [f"{name}: {ALL_RULES[name]}" for name in bug.breaks]),
        (
            "found by",
            [*(f"`{command}`" for command in bug.commands), bug.not_explored, bug.not_simulated],
        ),
        ("shortest", [in_words(example) for example in bug.shortest]),
    ):
        if any(paragraphs):
            page.say()
        for place, paragraph in enumerate(filter(None, paragraphs)):
            head = ("" if place else title).ljust(len("shortest")) + GAP
            page.say(capitalized(paragraph), head=Text(head, "bold"))
    page.say()
    page.console.print(Text(code_of(bug), style="dim"))


def _tell_harm(page: Page, name: str) -> None:
    """Play the script of the bug *name* on simulated servers, and draw what arrives."""
    harm, run = FOR_BEGINNERS[name], Stage()
    for command in (f"bug {name}", *harm.script.splitlines()):
        run.perform(command.strip())
    scene = stage(event for event in run.events if event.kind != "violated")
    scene = collapse(dataclasses.replace(scene, stepwise=True))
    page.say()
    page.console.print(draw_with_legend(scene, width=page.diagram_width), end="\n\n")
    page.say(harm.words, ERROR_STYLE)


def in_words(example: Counterexample) -> str:
    """Describe the shortest run that shows a bug."""
    return (
        f"{example.steps} step{'s' * (example.steps != 1)} until {example.breaks} breaks, "
        f"found after {example.states:,} states"
    )


def code_of(bug: Bug) -> str:
    """Return the code of *bug* and its helpers, or a note if the source is missing."""
    culprit = bug.culprit
    try:
        source = inspect.getsource(culprit)
    except OSError:
        return "The source is not installed here."
    source = source[source.index("\nclass ") + 1 :]  # Its declaration is printed above.
    head, quotes, rest = source.partition('    """')
    _, _, body = rest.partition('"""\n')
    code = head + body.lstrip("\n") if quotes else source
    helpers = (
        inspect.getsource(function)
        for name, function in inspect.getmembers(inspect.getmodule(culprit), inspect.isfunction)
        if function.__module__.startswith("multipaxos.instruments.bugs.") and f"{name}(" in code
    )
    return "\n\n".join((code, *helpers)).rstrip()
