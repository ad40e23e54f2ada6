"""``multipaxos explore``: check every order of events in a small run."""

import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeAlias, TypeVar

import click

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.output import open_console
from multipaxos.cli.parameters import FilePath, StateKind, WholeNumber
from multipaxos.cli.renamed import elect_master_option
from multipaxos.cli.strategies import check_strategies, reporting_strategy_errors, strategy_options
from multipaxos.composition import SHORTCUTS
from multipaxos.instruments.bugs import Bug, UnknownBugError, find_bug
from multipaxos.instruments.exploration.result import Case

JOBS_MAX = 64
STATES_MAX = 999_999_999
MODELS = ("roles", "chain")
BOUND_MAX = 99
ROLES_ONLY = {"values"}
CHAIN_ONLY = {
    "links",
    "writes",
    "reads",
    "swaps",
    "retries",
    "sessions",
    "firings",
    "joins",
    "leaves",
    "losses",
    "handovers",
    "master",
    "elected",
}

Stack: TypeAlias = Mapping[str, Any]

F = TypeVar("F", bound=Callable[..., Any])


def _bound(name: str, text: str) -> Callable[[F], F]:
    return click.option(f"--{name}", metavar="N", type=WholeNumber(0, BOUND_MAX), help=text)


@click.command(short_help="Explore every order of events of a small run.")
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
@elect_master_option("Chain: let the servers elect a master.")
@click.option("--elected", is_flag=True, help="Chain: start with an elected master.")
@strategy_options
@click.option(
    "--state-machine",
    "state",
    metavar="KIND",
    type=StateKind(),
    help="Chain: what the servers replicate: register (the default), dictionary, or your own "
    "package.module:Class, whose commands the clients take in turn.",
)
@click.option("--bug", metavar="NAME", help="Switch on a bug; multipaxos bugs lists them.")
@click.option(
    "--jobs",
    metavar="J",
    type=WholeNumber(1, JOBS_MAX),
    default=1,
    show_default=True,
    help="The number of processes that share the work.",
)
@click.option(
    "--states-max",
    metavar="N",
    type=WholeNumber(1, STATES_MAX),
    help="Stop after N states, even if there are more.",
)
@click.option(
    "--trace",
    "trace_path",
    metavar="FILE",
    type=FilePath(what="file", dir_okay=False),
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
    from multipaxos.instruments.cli.explore_run import explore_cases

    given = {name: number for name, number in bounds.items() if number is not None}
    given |= {name: 1 for name, on in (("master", master), ("elected", elected)) if on}
    found = None if bug is None else _find_bug(bug)
    stack = _stack(model, found, without=without, extra=extra)
    if state is not None:
        _require_chain("--state-machine", model, found)
        stack = {**stack, "state": state}
    try:
        cases = _cases(model, given, found, stack)
    except ValueError as error:
        raise BadInputError(_sentence(error)) from error
    if jobs > 1 and cases[0].jobs_max == 1:
        raise BadInputError("The chain model runs in one process: leave out --jobs.")
    page = open_console()
    sys.exit(explore_cases(page, cases, found, jobs=jobs, states_max=states_max, path=trace_path))


def _find_bug(name: str) -> Bug:
    try:
        bug = find_bug(name)
    except UnknownBugError as error:
        raise BadInputError(_sentence(error)) from error
    if bug.not_explored:
        raise BadInputError(f"The explorer cannot find the bug {name}: {bug.not_explored}")
    return bug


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
        from multipaxos.instruments.exploration.chain.case import chain_parts

        return chain_parts(**stack)
    return [_case(model, given, bug, stack)]


def _case(model: str | None, given: dict[str, int], bug: Bug | None, stack: Stack) -> Case:
    if bug is not None:
        if model not in (None, bug.model):
            raise BadInputError(
                f"The bug {bug.name} shows only in the model {bug.model}: leave out --model."
            )
        model = bug.model
    wrong = given.keys() & (ROLES_ONLY if model == "chain" else CHAIN_ONLY)
    if wrong:
        other = "leave it out" if model == "chain" else "add --model chain"
        raise BadInputError(
            f"--{min(wrong)} does not apply to the {model or 'roles'} model: {other}."
        )
    return _case_of(model or "roles")(given, bug, **stack)


def _case_of(model: str) -> Callable[..., Case]:
    if model == "chain":
        from multipaxos.instruments.exploration.chain.case import chain_case

        return chain_case
    from multipaxos.instruments.exploration.roles.case import role_case

    return role_case


def _sentence(error: Exception) -> str:
    text = str(error)
    return f"{text[:1].upper()}{text[1:]}."
