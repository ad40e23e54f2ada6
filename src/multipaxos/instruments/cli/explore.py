"""
``multipaxos explore``: model-check every order of events in a small run.

The ``roles`` model is single-decree Paxos: proposers, acceptors and learners. The ``chain`` model
runs whole servers, with their strategies. ``--bug`` turns on a deliberate bug, for the search to
find.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeAlias

import click

from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    BadInputError,
    CliFailureError,
    as_bad_input,
    report_write_errors,
)
from multipaxos.cli.framework.parameters import (
    F,  # The type variable for a decorated function.
    elect_master_option,
    file_option,
    number_option,
    state_kind,
)
from multipaxos.cli.framework.strategy_options import (
    check_strategies,
    reporting_strategy_errors,
    strategy_options,
)
from multipaxos.composition import NON_TEXTBOOK_GROUP
from multipaxos.errors import as_sentence
from multipaxos.instruments.bugs import Bug
from multipaxos.instruments.bugs.beginners import BEGINNER_DEMOS
from multipaxos.instruments.cli.options import bug_option, check_safe_to_overwrite, require_bug
from multipaxos.instruments.cli.printer import Printer
from multipaxos.instruments.cli.progress import status_line
from multipaxos.instruments.cli.server_harness import interrupt_on_termination
from multipaxos.instruments.diagram import collapse, stage
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.instruments.exploration import engine
from multipaxos.instruments.exploration.chain.case import chain_case, default_chain_cases
from multipaxos.instruments.exploration.result import Exploration, ExplorationCase, Progress
from multipaxos.instruments.exploration.roles.bounds import BoundsError
from multipaxos.instruments.exploration.roles.case import role_case
from multipaxos.instruments.exploration.state_keys import (
    UncopiableError,
    UnsupportedRandomnessError,
)
from multipaxos.instruments.invariants.names import ALL_RULES
from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.descriptions.values import pluralize
from multipaxos.units import format_size

JOBS_MAX = 64
STATES_MAX = 999_999_999
MODELS = ("roles", "chain")
BOUND_MAX = 99
ROLES_ONLY_BOUNDS = {"values"}
SHARED_BOUNDS = {"servers", "proposers", "rounds", "crashes"}
"""The bounds of both models. All others, except ROLES_ONLY_BOUNDS, are for the chain model."""

ServerOptions: TypeAlias = Mapping[str, Any]


def _bound_option(name: str, text: str) -> Callable[[F], F]:
    return number_option(f"--{name}", within=(0, BOUND_MAX), help=text)


@click.command()
@click.option(
    "--model",
    type=click.Choice(MODELS),
    help="roles: one decision by the bare roles; chain: several links, with masters. Default: "
    "roles.",
)
@_bound_option("servers", "The number of servers. Default: 3.")
@_bound_option("proposers", "The number of servers that propose. Default: 2.")
@_bound_option("values", "The number of values that clients propose. Default: 2.")
@_bound_option("rounds", "The most rounds that each proposer starts. Default: 1.")
@_bound_option("crashes", "The most crashes, each with a restart. Default: 1; chain: 0.")
@_bound_option("links", "Chain: the number of links to decide. Default: 2.")
@_bound_option("writes", "Chain: the number of writes by clients. Default: 1.")
@_bound_option("reads", "Chain: the number of reads by clients. Default: 0.")
@_bound_option("lease-reads", "Chain: 1 lets a master answer reads by its lease. Default: 0.")
@_bound_option(
    "swaps", "Chain: the number of clients that set a value only if there is none. Default: 0."
)
@_bound_option("retries", "Chain: the number of retries by clients, at another server. Default: 0.")
@_bound_option("sessions", "Chain: the number of clients that it remembers. Default: all.")
@_bound_option("firings", "Chain: the most timeouts of servers. Default: no limit.")
@_bound_option("joins", "Chain: the number of servers that join later. Default: 0.")
@_bound_option(
    "leaves", "Chain: 1 removes the first server, or replaces it if there is a join. Default: 0."
)
@_bound_option("losses", "Chain: the number of times a server loses its state. Default: 0.")
@_bound_option(
    "handovers", "Chain: the number of times a master is asked to hand over. Default: 0."
)
@_bound_option(
    "slow", "Chain: the number of servers that apply links in the background. Default: 0."
)
@elect_master_option(help="Chain: let the servers elect a master.")
@click.option("--elected", is_flag=True, help="Chain: start with an elected master.")
@strategy_options
@click.option(
    "--state-machine",
    "state",
    metavar="KIND",
    type=state_kind,
    help="Chain: what the servers replicate: register (the default), dictionary, or your own "
    "package.module:Class, whose commands the clients take in turn.",
)
@bug_option
@number_option(
    "--jobs",
    within=(1, JOBS_MAX),
    metavar="J",
    default=1,
    help="The number of processes that share the work.",
)
@number_option(
    "--states-max", within=(1, STATES_MAX), help="Stop after N states, even if there are more."
)
@file_option(
    "--trace",
    "trace_path",
    help="Write a run that breaks an invariant to FILE, one JSON object per line.",
)
@reporting_strategy_errors()
def explore(  # noqa: PLR0917 - click passes them by name
    model: str | None,
    extra: tuple[str, ...],
    without: tuple[str, ...],
    state: str | None,
    bug: str | None,
    jobs: int,
    states_max: int | None,
    trace_path: Path | None,
    master: bool,
    elected: bool,
    **bounds: int | None,
) -> None:
    """
    Explore every order of deliveries, losses, duplications, timeouts and restarts in a small run.

    The servers run the real code. The search is breadth-first, so the run that it finds for a
    broken invariant is a shortest one; it is drawn as a diagram. Without other options, --model
    chain explores several parts in about a minute: with a master, a write, a read, a retry, a
    crash.

    Exit code 0: no invariant broke. Exit code 1: an invariant broke.
    """
    given_bounds = {name: number for name, number in bounds.items() if number is not None}
    if master:
        given_bounds["master"] = 1
    if elected:
        given_bounds["elected"] = 1
    active_bug = None if bug is None else require_bug(bug)
    if active_bug is not None and active_bug.not_explored:
        raise BadInputError(f"The explorer cannot find the bug {bug}: {active_bug.not_explored}")
    server_options = _strategy_choices(model, active_bug, without=without, extra=extra)
    if state is not None:
        _require_chain("--state-machine", model, active_bug)
        server_options = {**server_options, "state": state}
    with as_bad_input(ValueError):
        cases = _build_cases(model, given_bounds, active_bug, server_options)
    if jobs > 1 and cases[0].jobs_max == 1:
        raise BadInputError("The chain model runs in one process: leave out --jobs.")
    sys.exit(_explore_cases(cases, active_bug, jobs=jobs, states_max=states_max, path=trace_path))


def _strategy_choices(
    model: str | None, bug: Bug | None, *, without: Sequence[str], extra: Sequence[str]
) -> ServerOptions:
    """Return the strategies to leave out and to add; the roles model has no strategies."""
    if not (without or extra):
        return {}
    if extra:
        option = "--with"
    elif NON_TEXTBOOK_GROUP in without:
        option = "--plain"
    else:
        option = "--without"
    _require_chain(option, model, bug)
    check_strategies(master=True, without=without, extra=extra)
    return {"without": without, "extra": extra}


def _require_chain(option: str, model: str | None, bug: Bug | None) -> None:
    is_chain_bug = bug is not None and bug.model == "chain"
    if model != "chain" and not is_chain_bug:
        raise BadInputError(f"{option} needs the chain model: add --model chain.")


def _build_cases(
    model: str | None, given_bounds: dict[str, int], bug: Bug | None, server_options: ServerOptions
) -> Sequence[ExplorationCase]:
    if model == "chain" and not given_bounds and bug is None:
        return default_chain_cases(**server_options)
    if bug is not None:
        if model not in (None, bug.model):
            raise BadInputError(
                f"The bug {bug.name} shows only in the model {bug.model}: leave out --model."
            )
        model = bug.model
    if model == "chain":
        inapplicable = given_bounds.keys() & ROLES_ONLY_BOUNDS
        advice = "leave it out"
    else:
        inapplicable = given_bounds.keys() - SHARED_BOUNDS - ROLES_ONLY_BOUNDS
        advice = "add --model chain"
    if inapplicable:
        raise BadInputError(
            f"--{min(inapplicable)} does not apply to the {model or 'roles'} model: {advice}."
        )
    if model == "chain":
        return [chain_case(given_bounds, bug, **server_options)]
    return [role_case(given_bounds, bug)]


def _explore_cases(
    cases: Sequence[ExplorationCase],
    bug: Bug | None,
    *,
    jobs: int,
    states_max: int | None,
    path: Path | None,
) -> int:
    """Explore *cases* up to the first that fails, print each result, and return the exit code."""
    printer = Printer()
    if path is not None:
        check_safe_to_overwrite(path, "the trace of an exploration", b'"engine": "exploration"')
    interrupt_on_termination()
    for number, case in enumerate(cases, start=1):
        if number > 1:
            printer.print()
        if len(cases) > 1:
            printer.print(f"Part {number} of {len(cases)}")
        _print_case(printer, case, bug)
        result = _explore(case, jobs=jobs, states_max=states_max)
        _print_counts(printer, result)
        if result.violation is not None:
            _print_counterexample(printer, case, result, path)
            return EXIT_FAILED
        if exit_code := _print_no_violation(printer, result, bug):
            return exit_code
    return 0


def _explore(case: ExplorationCase, *, jobs: int, states_max: int | None) -> Exploration[Any, Any]:
    def show_progress(progress: Progress) -> None:
        line.update(
            f"{progress.states:,} states, depth {progress.depth}, "
            f"{progress.states_per_second:,.0f} states/s, {format_size(progress.memory_bytes)}"
        )

    try:
        with as_bad_input(UncopiableError, UnsupportedRandomnessError), status_line() as line:
            return engine.explore(
                case.model, jobs=jobs, states_max=states_max, on_progress=show_progress
            )
    except (WorkerLostError, BoundsError) as error:
        raise CliFailureError(as_sentence(error)) from error


# -- output ----------------------------------------------------------------------------------------


def _print_case(printer: Printer, case: ExplorationCase, bug: Bug | None) -> None:
    printer.print(case.title, style="bold")
    printer.print_field(
        "bounds", ", ".join(f"{name} {number}" for name, number in case.bounds.items())
    )
    if bug is not None:
        printer.print_field("bug", f"{bug.name}: {bug.summary}", style=AMBER)
        if bug.name in BEGINNER_DEMOS:
            printer.print_field("its harm", f"see `multipaxos bugs {bug.name}`")
    if case.warning:
        click.echo(case.warning, err=True)


def _print_counts(printer: Printer, result: Exploration[Any, Any]) -> None:
    printer.print_field("states", f"{result.states:,} distinct")
    printer.print_field("transitions", f"{result.transitions:,}")
    printer.print_field("depth", f"{result.depth}, the longest of the shortest paths to a state")
    printer.print_field(
        "speed", f"{result.states_per_second:,.0f} states/s, {result.seconds:.1f} s in total"
    )
    printer.print_field("memory", f"{result.bytes_per_state:.0f} bytes per state")
    printer.print()


def _print_no_violation(printer: Printer, result: Exploration[Any, Any], bug: Bug | None) -> int:
    if result.interrupted:
        printer.print("Interrupted: no invariant broke so far.", f"bold {AMBER}")
        return EXIT_INTERRUPTED
    if not result.complete:
        printer.print(
            "Stopped at --states-max: no invariant broke so far, but there are more states.",
            style=f"bold {AMBER}",
        )
        return 0
    if bug is not None:
        printer.print(
            f"Complete: the bug {bug.name} broke no invariant within these bounds.", f"bold {AMBER}"
        )
    else:
        printer.print("Complete: no invariant breaks within these bounds.", style=f"bold {GREEN}")
    for name in result.missing:  # Situations that the search was expected to reach.
        printer.print(
            f"It never happened that {name}: these bounds are too small to show it.", AMBER
        )
    return 0


def _print_counterexample(
    printer: Printer, case: ExplorationCase, result: Exploration[Any, Any], path: Path | None
) -> None:
    violation = result.violation
    assert violation is not None
    steps = pluralize(len(result.path), "step")
    link_clause = "" if violation.link is None else f" at link {violation.link}"
    printer.print(f"{violation.name} is broken{link_clause}, after {steps}.", style=f"bold {RED}")
    printer.print_field("the rule", ALL_RULES.get(violation.name, ""))
    printer.print_field("what happened", violation.explanation)
    for earlier in case.violations_on_path(result):
        if earlier.violation.name != violation.name:
            printer.print_field(f"at step {earlier.step}", str(earlier.violation))
    events = case.build_trace(result)
    if path is not None:
        with report_write_errors(path):
            write_trace(path, events)
    printer.print()
    diagram = collapse(stage(events))  # Lay out the events, and fold the background traffic.
    printer.console.print(draw_with_legend(diagram, width=printer.diagram_width))
    if path is not None:
        printer.print()
        printer.print(f"wrote {path}")
