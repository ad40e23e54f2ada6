"""``multipaxos bugs``: list the deliberate bugs that can be injected into simulated servers."""

import dataclasses
import inspect
import json
from typing import Any

import click
from rich.text import Text

from multipaxos.cli.framework.output import COLUMN_GAP
from multipaxos.cli.framework.parameters import json_option
from multipaxos.errors import capitalized
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.beginners import BEGINNER_DEMOS
from multipaxos.instruments.bugs.bug import Counterexample
from multipaxos.instruments.bugs.registry import bugs_by_topic
from multipaxos.instruments.cli.options import require_bug
from multipaxos.instruments.cli.printer import Printer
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
    bug = None if name is None else require_bug(name)
    if as_json:
        document = list(map(bug_to_json, BUGS.values())) if bug is None else bug_to_json(bug)
        click.echo(json.dumps(document))
    elif bug is None:
        _print_list(Printer())
    else:
        _print_bug(Printer(), bug)


def bug_to_json(bug: Bug) -> dict[str, Any]:
    """Return everything about *bug* as JSON values."""
    return {
        "name": bug.name,
        "summary": bug.summary,
        "mistake": bug.mistake,
        "rule": bug.rule,
        "met": bug.met,  # Where this mistake occurs in practice.
        "breaks": list(bug.breaks),
        "master": bug.master,  # Whether the bug needs master election.
        "commands": list(bug.commands),
        "not_explored": bug.not_explored,  # Why the model checker cannot find it.
        "not_simulated": bug.not_simulated,  # Why the simulator cannot find it.
        "shortest": [dataclasses.asdict(example) for example in bug.shortest],
        "code": bug_source(bug),
    }


LISTED_INVARIANTS_MAX = 3
"""The most violated invariants that the list shows per bug. A bug's description shows all."""

# -- the list --------------------------------------------------------------------------------------


def _print_list(printer: Printer) -> None:
    width = max(map(len, BUGS)) + len(COLUMN_GAP)
    printer.print("what it does", "bold", prefix=Text(f"{'bug':{width}}{'breaks':12}", "bold"))
    for topic, topic_bugs in bugs_by_topic().items():
        printer.print()
        printer.print(f"{topic}:", "bold underline")
        for bug in topic_bugs:
            numbers = f"{invariant_numbers(bug, LISTED_INVARIANTS_MAX):12}", ERROR_STYLE
            prefix = Text.assemble((f"{bug.name:{width}}", "bold"), numbers)
            printer.print(bug.summary.rstrip("."), prefix=prefix)


def invariant_numbers(bug: Bug, count_max: int | None = None) -> str:
    """Return the numbers of the invariants that *bug* breaks: ``I3 I1``."""
    return " ".join(name.split()[0] for name in bug.breaks[:count_max])


# -- one bug ---------------------------------------------------------------------------------------


def _print_bug(printer: Printer, bug: Bug) -> None:
    printer.console.print(Text.assemble((bug.name, "bold"), f": {bug.summary}"))
    if bug.name in BEGINNER_DEMOS:
        _print_failing_run(printer, bug.name)
    commands = [f"`{command}`" for command in bug.commands]
    for title, paragraphs in (
        ("mistake", [bug.mistake]),
        ("rule", [bug.rule]),
        ("seen", [bug.met]),
        ("breaks", [f"{name}: {ALL_RULES[name]}" for name in bug.breaks]),
        ("found by", [*commands, bug.not_explored, bug.not_simulated]),
        ("shortest", [describe_counterexample(example) for example in bug.shortest]),
    ):
        if any(paragraphs):
            printer.print()
        for index, paragraph in enumerate(filter(None, paragraphs)):
            label = title if index == 0 else ""
            prefix = label.ljust(len("shortest")) + COLUMN_GAP
            printer.print(capitalized(paragraph), prefix=Text(prefix, "bold"))
    printer.print()
    printer.console.print(Text(bug_source(bug), style="dim"))


def _print_failing_run(printer: Printer, name: str) -> None:
    """Run the demo script of the bug *name* on simulated servers, and draw its diagram."""
    demonstration = BEGINNER_DEMOS[name]
    scripted_cluster = Stage()
    for command in (f"bug {name}", *demonstration.script.splitlines()):
        scripted_cluster.perform(command.strip())
    # `stage` converts trace events to a scene, the content of a diagram. `collapse` shortens its
    # routine parts, and a stepwise scene counts steps instead of seconds.
    scene = stage(event for event in scripted_cluster.events if event.kind != "violated")
    scene = collapse(dataclasses.replace(scene, stepwise=True))
    printer.print()
    printer.console.print(draw_with_legend(scene, width=printer.diagram_width), end="\n\n")
    printer.print(demonstration.description, ERROR_STYLE)


def describe_counterexample(example: Counterexample) -> str:
    """Describe the shortest run that shows a bug."""
    unit = "step" if example.steps == 1 else "steps"
    return (
        f"{example.steps} {unit} until {example.breaks} breaks, "
        f"found after {example.states:,} states"
    )


def bug_source(bug: Bug) -> str:
    """Return the code of *bug* and its helpers, or a note if the source is missing."""
    bug_class = bug.culprit
    try:
        source = inspect.getsource(bug_class)
    except OSError:
        return "The source is not installed here."
    # Strip the decorator and the docstring, whose content is printed separately.
    source = source[source.index("\nclass ") + 1 :]
    prefix, quotes, rest = source.partition('    """')
    _, _, body = rest.partition('"""\n')
    code = prefix + body.lstrip("\n") if quotes else source
    helpers = (
        inspect.getsource(function)
        for name, function in inspect.getmembers(inspect.getmodule(bug_class), inspect.isfunction)
        if function.__module__.startswith("multipaxos.instruments.bugs.") and f"{name}(" in code
    )
    return "\n\n".join((code, *helpers)).rstrip()
