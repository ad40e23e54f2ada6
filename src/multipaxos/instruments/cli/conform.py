"""``multipaxos conform``: check the traces of a cluster against the invariants."""

import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import click
from rich.text import Text

from multipaxos.cli.entry import EXIT_FAILED, EXIT_UNDECIDED, BadInputError, refusing, writing
from multipaxos.cli.parameters import file_option, machine_option, refuse_overwriting
from multipaxos.instruments.cli.options import refuse_repeated, traces_argument
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.cli.progress import status_line
from multipaxos.instruments.invariants.conformance import BadTracesError, Verdict, judge
from multipaxos.instruments.invariants.linearizability import (
    NotExpressibleError,
    edn_lines,
    history_lines,
    porcupine_lines,
)
from multipaxos.instruments.invariants.names import LINEARIZABLE, NAMES
from multipaxos.instruments.invariants.quorums import in_words
from multipaxos.machines import find_machine
from multipaxos.trace import printable
from multipaxos.trace.colours import ERROR_STYLE, SERVES_STYLE, WAITS_STYLE
from multipaxos.trace.file import format_line
from multipaxos.trace.words.values import counted

NAME_WIDTH = max(map(len, NAMES)) + 2
STATE_WIDTH = 14

EXPORTS: Mapping[str, Callable[[Verdict], Iterable[str]]] = {
    "merge": lambda verdict: map(format_line, verdict.merged),
    "edn": lambda verdict: edn_lines(verdict.history, verdict.machine),
    "history": lambda verdict: history_lines(verdict.history),
    "porcupine": lambda verdict: porcupine_lines(verdict.history, verdict.machine),
}
"""The lines of the file that each of these options writes."""


@click.command()
@traces_argument(metavar="TRACE...", required=True)
@machine_option(
    help="What the servers replicate, if the traces do not say so: your own package.module:Class."
)
@click.option(
    "--with",
    "extra",
    metavar="STRATEGY",
    multiple=True,
    help="Refuse traces of servers that lack this strategy.",
)
@click.option(
    "--without",
    metavar="STRATEGY",
    multiple=True,
    help="Refuse traces of servers that have this strategy.",
)
@file_option(
    "--merge", help="Write all events to FILE in one order, with the moments when links are chosen."
)
@file_option("--edn", help="Write the clients' calls to FILE in Jepsen's format (EDN).")
@file_option("--history", help="Write the clients' calls to FILE for multipaxos linearizable.")
@file_option("--porcupine", help="Write the clients' calls to FILE as a log for Porcupine.")
def conform(
    paths: tuple[Path, ...],
    state: str | None,
    extra: tuple[str, ...],
    without: tuple[str, ...],
    **outputs: Path | None,
) -> None:
    """
    Check the traces of a cluster against the invariants.

    TRACE is the trace of a simulation, or that of one server; then give those of all servers.

    Exit code 0: every invariant that could be checked holds. Exit code 1: an invariant is broken.
    Exit code 2: the traces cannot be checked. Exit code 4: the search for a linearizable order gave
    up, and everything else holds.
    """
    refuse_overwriting({f"--{name}": outputs[name] for name in EXPORTS}, paths)
    refuse_repeated(paths)
    verdict = _check(paths, state, extra=extra, without=without)
    for name, lines in EXPORTS.items():
        if (path := outputs[name]) is not None:
            with writing(path), refusing(NotExpressibleError):
                path.write_text("".join(f"{line}\n" for line in lines(verdict)), encoding="utf-8")
    _tell(Page(), verdict)
    if verdict.violation is not None:
        sys.exit(EXIT_FAILED)
    if verdict.undecided is not None:
        sys.exit(EXIT_UNDECIDED)


def _check(
    paths: tuple[Path, ...], state: str | None, *, extra: tuple[str, ...], without: tuple[str, ...]
) -> Verdict:
    machine = None if state is None else find_machine(state)
    try:
        with status_line() as line:
            return judge(
                paths,
                machine=machine,
                extra=extra,
                without=without,
                on_progress=lambda events: line.update(f"{events:,} events"),
            )
    except BadTracesError as error:
        raise BadInputError(printable(str(error))) from error


def _tell(page: Page, verdict: Verdict) -> None:
    """Print *verdict*: a table, its limits, and what is broken."""
    files = counted(verdict.files, "trace")
    page.console.print(
        f"{files} of {in_words(verdict.servers)}: {counted(verdict.events, 'event')}, "
        f"{counted(verdict.links, 'link')} chosen, {counted(verdict.calls, 'call')}"
    )
    broken = None if verdict.violation is None else verdict.violation.name
    for name in NAMES:
        page.console.print(_row(verdict, name, broken))
    if verdict.undecided is not None:
        page.say(f"{LINEARIZABLE}: {verdict.undecided}.", style=WAITS_STYLE)
    for remark in verdict.remarks:
        page.say(remark, style="dim")
    if verdict.violation is not None:
        page.say()
        page.say(printable(str(verdict.violation)), style=ERROR_STYLE)
        for line in verdict.evidence:
            page.console.print(f"  {printable(line)}")


def _row(verdict: Verdict, name: str, broken: str | None) -> Text:
    row = Text(f"{name:<{NAME_WIDTH}}")
    if name == broken:
        row.append(f"{'broken':<{STATE_WIDTH}}", style=f"bold {ERROR_STYLE}")
    elif name in verdict.not_judged:
        row.append(f"{'not judged':<{STATE_WIDTH}}", style=WAITS_STYLE)
        row.append(verdict.not_judged[name])
        return row
    elif name == LINEARIZABLE and verdict.undecided is not None:
        row.append(f"{'unknown':<{STATE_WIDTH}}", style=WAITS_STYLE)
    elif broken is not None:
        row.append(f"{'holds so far':<{STATE_WIDTH}}")
    else:
        row.append(f"{'holds':<{STATE_WIDTH}}", style=SERVES_STYLE)
    row.append(verdict.seen[name], style="dim")
    return row
