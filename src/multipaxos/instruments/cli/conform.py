"""``multipaxos conform``: check the traces of a cluster against the invariants."""

import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import click
from rich.text import Text

from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    EXIT_UNDECIDED,
    BadInputError,
    as_bad_input,
    report_write_errors,
)
from multipaxos.cli.framework.parameters import file_option, machine_option, refuse_overwriting
from multipaxos.instruments.cli.options import reject_duplicate_traces, traces_argument
from multipaxos.instruments.cli.printer import Printer
from multipaxos.instruments.cli.progress import status_line
from multipaxos.instruments.invariants.conformance import BadTracesError, Verdict, judge
from multipaxos.instruments.invariants.linearizability import (
    NotExpressibleError,
    edn_lines,
    history_lines,
    porcupine_lines,
)
from multipaxos.instruments.invariants.names import INVARIANT_NAMES, LINEARIZABLE, STEPS_ALLOWED
from multipaxos.instruments.invariants.quorums import format_names
from multipaxos.machines import find_machine
from multipaxos.trace import printable
from multipaxos.trace.colours import ERROR_STYLE, SERVING_STYLE, WAITING_STYLE
from multipaxos.trace.descriptions.values import pluralize
from multipaxos.trace.file import format_line

NAME_WIDTH = max(map(len, INVARIANT_NAMES)) + 2
STATUS_WIDTH = 14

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
    reject_duplicate_traces(paths)
    verdict = _check_traces(paths, state, extra=extra, without=without)
    for name, lines in EXPORTS.items():
        if (path := outputs[name]) is not None:
            with report_write_errors(path), as_bad_input(NotExpressibleError):
                path.write_text("".join(f"{line}\n" for line in lines(verdict)), encoding="utf-8")
    printer = Printer()
    _print_verdict(printer, verdict)
    exports_history = any(outputs[name] for name in EXPORTS if name != "merge")
    # These two checks are left out if the traces are incomplete, or have several clocks.
    if exports_history and verdict.not_judged.keys() & {STEPS_ALLOWED, LINEARIZABLE}:
        printer.print(
            "A checker may wrongly reject the exported history, unless it comes from the traces "
            "of all servers, on one machine, since the cluster's first start.",
            style=WAITING_STYLE,
        )
    if verdict.violation is not None:
        sys.exit(EXIT_FAILED)
    if verdict.undecided is not None:
        sys.exit(EXIT_UNDECIDED)


def _check_traces(
    paths: tuple[Path, ...],
    machine_name: str | None,
    *,
    extra: tuple[str, ...],
    without: tuple[str, ...],
) -> Verdict:
    machine = None if machine_name is None else find_machine(machine_name)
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


def _print_verdict(printer: Printer, verdict: Verdict) -> None:
    """Print the status of each invariant, the limits of the check, and any violation."""
    files = pluralize(verdict.files, "trace")
    printer.console.print(
        f"{files} of {format_names(verdict.servers)}: {pluralize(verdict.events, 'event')}, "
        f"{pluralize(verdict.links, 'link')} chosen, {pluralize(verdict.calls, 'call')}"
    )
    violated_name = None if verdict.violation is None else verdict.violation.name
    for name in INVARIANT_NAMES:
        printer.console.print(_invariant_row(verdict, name, violated_name))
    if verdict.undecided is not None:
        printer.print(f"{LINEARIZABLE}: {verdict.undecided}.", style=WAITING_STYLE)
    for remark in verdict.remarks:
        printer.print(remark, style="dim")
    if verdict.violation is not None:
        printer.print()
        printer.print(printable(str(verdict.violation)), style=ERROR_STYLE)
        for line in verdict.evidence:
            printer.console.print(f"  {printable(line)}")


def _invariant_row(verdict: Verdict, name: str, violated_name: str | None) -> Text:
    row = Text(f"{name:<{NAME_WIDTH}}")
    if name == violated_name:
        row.append(f"{'broken':<{STATUS_WIDTH}}", style=f"bold {ERROR_STYLE}")
    elif name in verdict.not_judged:
        row.append(f"{'not judged':<{STATUS_WIDTH}}", style=WAITING_STYLE)
        row.append(verdict.not_judged[name])
        return row
    elif name == LINEARIZABLE and verdict.undecided is not None:
        row.append(f"{'unknown':<{STATUS_WIDTH}}", style=WAITING_STYLE)
    elif violated_name is not None:
        row.append(f"{'holds so far':<{STATUS_WIDTH}}")
    else:
        row.append(f"{'holds':<{STATUS_WIDTH}}", style=SERVING_STYLE)
    what_was_checked = verdict.seen[name]
    row.append(what_was_checked, style="dim")
    return row
