"""``multipaxos explore``: check every order of events in a small run."""

import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeAlias

import click

from multipaxos.cli.entry import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    BadInputError,
    FailedError,
    refusing,
    sentence,
    writing,
)
from multipaxos.cli.parameters import F, elect_master_option, file_option, number_option, state_kind
from multipaxos.cli.strategies import check_strategies, reporting_strategy_errors, strategy_options
from multipaxos.composition import SHORTCUTS
from multipaxos.instruments.bugs import Bug
from multipaxos.instruments.bugs.beginners import FOR_BEGINNERS
from multipaxos.instruments.cli.options import bug_named, bug_option, check_replaceable
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.cli.processes import interrupt_at_end
from multipaxos.instruments.cli.progress import status_line
from multipaxos.instruments.diagram import collapse, stage
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.instruments.exploration import engine
from multipaxos.instruments.exploration.chain.case import chain_case, chain_parts
from multipaxos.instruments.exploration.contents import UncopiableError, UnexploredChanceError
from multipaxos.instruments.exploration.result import Case, Exploration, Progress
from multipaxos.instruments.exploration.roles.bounds import BoundsError
from multipaxos.instruments.exploration.roles.case import role_case
from multipaxos.instruments.invariants.names import ALL_RULES
from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.words.values import counted

JOBS_MAX = 64
STATES_MAX = 999_999_999
MODELS = ("roles", "chain")
BOUND_MAX = 99
ROLES_ONLY = {"values"}
SHARED = {"servers", "proposers", "rounds", "crashes"}
"""The bounds of both models; all others, except ROLES_ONLY, are the chain's."""

Stack: TypeAlias = Mapping[str, Any]


def _bound(name: str, text: str) -> Callable[[F], F]:
    return number_option(f"--{name}", within=(0, BOUND_MAX), help=text)


@click.command()
@click.option(
    "--model",
    type=click.Choice(MODELS),
    help="roles: one decision by the bare roles; chain: several links, with masters. Default: "
    "roles.",
)
@_bound("servers", "The number of servers. Default: 3.")
@_bound("proposers", "The number of servers that propose. Default: 2.")
@_bound("values", "The number of values that clients propose. Default: 2.")
@_bound("rounds", "The most rounds that each proposer starts. Default: 1.")
@_bound("crashes", "The most crashes, each with a restart. Default: 1; chain: 0.")
@_bound("links", "Chain: the number of links to decide. Default: 2.")
@_bound("writes", "Chain: the number of writes by clients. Default: 1.")
@_bound("reads", "Chain: the number of reads by clients. Default: 0.")
@_bound("swaps", "Chain: the number of clients that set a value only if there is none. Default: 0.")
@_bound("retries", "Chain: the number of retries by clients, at another server. Default: 0.")
@_bound("sessions", "Chain: the number of clients that it remembers. Default: all.")
@_bound("firings", "Chain: the most timeouts of servers. Default: no limit.")
@_bound("joins", "Chain: the number of servers that join later. Default: 0.")
@_bound(
    "leaves", "Chain: 1 removes the first server, or replaces it if there is a join. Default: 0."
)
@_bound("losses", "Chain: the number of times a server loses its state. Default: 0.")
@_bound("handovers", "Chain: the number of times a master is asked to hand over. Default: 0.")
@_bound("slow", "Chain: the number of servers that apply links in the background. Default: 0.")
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
    given = {name: number for name, number in bounds.items() if number is not None}
    given |= {name: 1 for name, on in (("master", master), ("elected", elected)) if on}
    found = None if bug is None else bug_named(bug)
    if found is not None and found.not_explored:
        raise BadInputError(f"The explorer cannot find the bug {bug}: {found.not_explored}")
    stack = _stack(model, found, without=without, extra=extra)
    if state is not None:
        _require_chain("--state-machine", model, found)
        stack = {**stack, "state": state}
    with refusing(ValueError):
        cases = _cases(model, given, found, stack)
    if jobs > 1 and cases[0].jobs_max == 1:
        raise BadInputError("The chain model runs in one process: leave out --jobs.")
    sys.exit(_explore_cases(cases, found, jobs=jobs, states_max=states_max, path=trace_path))


def _stack(
    model: str | None, bug: Bug | None, *, without: Sequence[str], extra: Sequence[str]
) -> Stack:
    """Return the strategies to leave out and to add; the roles model has no strategies."""
    if not (without or extra):
        return {}
    usual = "--plain" if SHORTCUTS in without else "--without"
    _require_chain("--with" if extra else usual, model, bug)
    check_strategies(master=True, without=without, extra=extra)
    return {"without": without, "extra": extra}


def _require_chain(option: str, model: str | None, bug: Bug | None) -> None:
    if "chain" not in (model, bug and bug.model):
        raise BadInputError(f"{option} needs the chain model: add --model chain.")


def _cases(
    model: str | None, given: dict[str, int], bug: Bug | None, stack: Stack
) -> Sequence[Case]:
    if model == "chain" and not given and bug is None:
        return chain_parts(**stack)
    if bug is not None:
        if model not in (None, bug.model):
            raise BadInputError(
                f"The bug {bug.name} shows only in the model {bug.model}: leave out --model."
            )
        model = bug.model
    wrong = given.keys() & ROLES_ONLY if model == "chain" else given.keys() - SHARED - ROLES_ONLY
    if wrong:
        other = "leave it out" if model == "chain" else "add --model chain"
        raise BadInputError(
            f"--{min(wrong)} does not apply to the {model or 'roles'} model: {other}."
        )
    return [chain_case(given, bug, **stack) if model == "chain" else role_case(given, bug)]


def _explore_cases(
    cases: Sequence[Case], bug: Bug | None, *, jobs: int, states_max: int | None, path: Path | None
) -> int:
    """Explore *cases* up to the first that fails, print each result, and return the exit code."""
    page = Page()
    if path is not None:
        check_replaceable(path, "the trace of an exploration", b'"engine": "exploration"')
    interrupt_at_end()
    for number, case in enumerate(cases, start=1):
        if number > 1:
            page.say()
        if len(cases) > 1:
            page.say(f"Part {number} of {len(cases)}")
        _tell_case(page, case, bug)
        found = _explore(case, jobs=jobs, states_max=states_max)
        _tell_counts(page, found)
        if found.violation is not None:
            _tell_counterexample(page, case, found, path)
            return EXIT_FAILED
        if code := _tell_safety(page, found, bug):
            return code
    return 0


def _explore(case: Case, *, jobs: int, states_max: int | None) -> Exploration[Any, Any]:
    def show(progress: Progress) -> None:
        line.update(
            f"{progress.states:,} states, depth {progress.depth}, "
            f"{progress.states_per_second:,.0f} states/s, {progress.memory_bytes / 1e6:,.0f} MB"
        )

    try:
        with refusing(UncopiableError, UnexploredChanceError), status_line() as line:
            return engine.explore(case.model, jobs=jobs, states_max=states_max, on_progress=show)
    except (WorkerLostError, BoundsError) as error:
        raise FailedError(sentence(error)) from error


# -- before and after ------------------------------------------------------------------------------


def _tell_case(page: Page, case: Case, bug: Bug | None) -> None:
    page.say(case.title, style="bold")
    page.label("bounds", ", ".join(f"{name} {number}" for name, number in case.bounds.items()))
    if bug is not None:
        page.label("bug", f"{bug.name}: {bug.summary}", style=AMBER)
        if bug.name in FOR_BEGINNERS:
            page.label("its harm", f"see `multipaxos bugs {bug.name}`")
    if case.warning:
        click.echo(case.warning, err=True)


def _tell_counts(page: Page, found: Exploration[Any, Any]) -> None:
    page.label("states", f"{found.states:,} distinct")
    page.label("transitions", f"{found.transitions:,}")
    page.label("depth", f"{found.depth}, the longest of the shortest paths to a state")
    page.label("speed", f"{found.states_per_second:,.0f} states/s, {found.seconds:.1f} s in total")
    page.label("memory", f"{found.bytes_per_state:.0f} bytes per state")
    page.say()


def _tell_safety(page: Page, found: Exploration[Any, Any], bug: Bug | None) -> int:
    if found.interrupted:
        page.say("Interrupted: no invariant broke so far.", f"bold {AMBER}")
        return EXIT_INTERRUPTED
    if not found.complete:
        page.say(
            "Stopped at --states-max: no invariant broke so far, but there are more states.",
            style=f"bold {AMBER}",
        )
        return 0
    if bug is not None:
        page.say(
            f"Complete: the bug {bug.name} broke no invariant within these bounds.", f"bold {AMBER}"
        )
    else:
        page.say("Complete: no invariant breaks within these bounds.", style=f"bold {GREEN}")
    for name in found.missing:
        page.say(f"It never happened that {name}: these bounds are too small to show it.", AMBER)
    return 0


def _tell_counterexample(
    page: Page, case: Case, found: Exploration[Any, Any], path: Path | None
) -> None:
    violation = found.violation
    assert violation is not None
    steps = counted(len(found.path), "step")
    at = "" if violation.link is None else f" at link {violation.link}"
    page.say(f"{violation.name} is broken{at}, after {steps}.", style=f"bold {RED}")
    page.label("the rule", ALL_RULES.get(violation.name, ""))
    page.label("what happened", violation.explanation)
    for broken in case.on_the_way(found):
        if broken.violation.name != violation.name:
            page.label(f"at step {broken.step}", str(broken.violation))
    events = case.tell(found)
    if path is not None:
        with writing(path):
            write_trace(path, events)
    page.say()
    page.console.print(draw_with_legend(collapse(stage(events)), width=page.diagram_width))
    if path is not None:
        page.say()
        page.say(f"wrote {path}")
