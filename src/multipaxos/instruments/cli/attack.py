"""``multipaxos attack``: run your own server, in any language, under faults."""

import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import click
import msgspec
from rich.console import Console

from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    EXIT_UNDECIDED,
    BadInputError,
    CliFailureError,
    report_write_errors,
)
from multipaxos.cli.framework.output import open_console
from multipaxos.cli.framework.parameters import (
    file_option,
    number_option,
    option,
    read_user_text,
    refuse_options,
    seconds_option,
)
from multipaxos.instruments.attack.campaign import (
    CLUSTER_SIZES,
    FILE_MARKER,
    CampaignResult,
    SavedFailure,
    encode_failure,
    generate_setups,
    replay_saved_failure,
    run_campaign,
)
from multipaxos.instruments.attack.key_value import KV_REQUEST_FIELDS
from multipaxos.instruments.attack.process import CannotStartError, Program
from multipaxos.instruments.attack.protocol import (
    DETERMINISM,
    LINEARIZABILITY,
    PROGRESS,
    PROTOCOL,
    STUCK,
)
from multipaxos.instruments.attack.run import REAL_TIME_SECONDS, AttackRun
from multipaxos.instruments.attack.run_diagram import build_scene, clients_view, excerpt
from multipaxos.instruments.attack.shrink import steps_to_reproduce
from multipaxos.instruments.attack.steps import DEFAULT_FAULTS, FAULTS, Action, Setup
from multipaxos.instruments.cli.lab_launcher import open_lab
from multipaxos.instruments.cli.options import (
    LAB_SERVER_OPTIONS,
    check_safe_to_overwrite,
    port_option,
)
from multipaxos.instruments.course.hints import hint_for
from multipaxos.instruments.course.milestones import MILESTONES
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.trace import printable
from multipaxos.trace.colours import GREEN, RED
from multipaxos.trace.descriptions.values import pluralize

WIDTH = 100
WIDTH_MAX = 160
ROWS_MAX = 50

DEFAULT_RUNS = 300

FAILURE_FILE = Path("attack.json")

FILE_LENGTH_MAX = 200_000_000

WRONG_WORKLOAD_HINT = (
    "No write succeeded. The clients sent read, write and cas, as in milestone 5 of the course. To "
    "send other requests, use --milestone or --workload."
)

SETUP_OPTIONS = ("workload", "nodes", "faults", "seconds")
"""The options that a saved run, or a milestone of our build-your-own-Paxos course, determines."""


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("command", metavar="-- COMMAND...", nargs=-1, type=click.UNPROCESSED)
@number_option(
    "--milestone",
    within=(1, 6),
    help="Check milestone N of the course, which sets the workload and the faults.",
)
@option(
    "--workload",
    type=click.Choice(["lin-kv", "consensus", "log"]),
    default="lin-kv",
    help="What the clients ask for.",
)
@number_option(
    "--nodes",
    within=(1, 9),
    help="The number of nodes. Default: 3 in real time, 3 to 5 in lockstep.",
)
@click.option(
    "--faults",
    metavar="LIST",
    help="none, or some of delay,loss,duplicates,partitions,pauses,crashes,retries. Default: all "
    "but retries. Restarts need lockstep.",
)
@click.option("--seed", metavar="TEXT", default="1", help="Draw other runs. Default: 1.")
@number_option(
    "--runs",
    within=(1, 10**9),
    help="The number of runs. Default: 300 in lockstep, 1 in real time, or the milestone's.",
)
@seconds_option(
    "--seconds",
    help="How long the clients of a run ask under faults. Default: 50 in real time, at most 3 in "
    "lockstep.",
)
@seconds_option(
    "--timeout",
    "timeout_seconds",
    default=10.0,
    help="How long a node may take to start, or for one event. Default: 10.",
)
@file_option(
    "--replay", "replay_path", help="Play the run in FILE again. A failure is saved as attack.json."
)
@click.option(
    "--lab", is_flag=True, help="Then step through the failure, or a run, in the browser."
)
@port_option(default=0, help="The lab's port on 127.0.0.1. Default: a free one.")
@click.option("--no-browser", is_flag=True, help="Print the lab's URL without opening a browser.")
def attack(command: tuple[str, ...], **options: Any) -> None:
    """
    Run COMMAND as each node of a cluster, inject faults, and check what the clients see.

    The nodes speak Maelstrom's protocol: JSON lines on standard input and output. A node that was
    written for Maelstrom runs in real time. One that opts in to lockstep runs in virtual time and
    also crashes; its runs repeat, and a failure is shrunk to a few steps.

    COMMAND runs unconfined, with all your rights. Attack only programs that you trust.

    Exit code 0: no rule was broken. Exit code 1: one was, or the program misbehaved. Exit code 2:
    the command is invalid or cannot be started. Exit code 4: a history was too hard to check.
    """
    if not command:
        raise BadInputError("Name the program to attack: multipaxos attack -- python server.py")
    if not options["lab"]:  # The lab is our browser UI.
        refuse_options(LAB_SERVER_OPTIONS, "{option} is for the lab: add --lab.")
    conflict_message = "{option} does not go with %s: leave out one of the two."
    if options["replay_path"] is not None:
        refuse_options((*SETUP_OPTIONS, "milestone", "seed", "runs"), conflict_message % "--replay")
    elif options["milestone"] is not None:
        refuse_options(SETUP_OPTIONS, conflict_message % "--milestone")
    options["faults"] = _parse_faults(options["faults"])
    saved = None if options["replay_path"] is None else _read_saved_run(options["replay_path"])
    with Program(command, timeout_seconds=options["timeout_seconds"]) as program:
        try:
            if saved is None:
                run, exit_code = _attack(program, options)
            else:
                run, exit_code = _replay(program, saved)
        except CannotStartError as error:
            raise BadInputError(str(error)) from error
        if options["lab"] and run.events:
            from multipaxos.instruments.lab.attack_service import AttackService

            service = AttackService(program, run)
            open_lab(service, options["port"], opens_browser=not options["no_browser"]).run()
    sys.exit(exit_code)


def _read_saved_run(path: Path) -> SavedFailure:
    description = "a run that an attack saved"
    try:
        contents = read_user_text(path, description, length_max=FILE_LENGTH_MAX)
        return msgspec.json.decode(contents, type=SavedFailure)
    except (msgspec.DecodeError, RecursionError) as error:
        raise BadInputError(f"{path} is not {description}: {error}.") from error


def _parse_faults(option_value: str | None) -> tuple[str, ...]:
    if option_value is None:
        return DEFAULT_FAULTS
    names = [name for name in option_value.replace(",", " ").split() if name != "none"]
    for name in names:
        if name not in FAULTS:
            raise BadInputError(
                f'There is no fault "{printable(name)}"; choose from: none, {", ".join(FAULTS)}.'
            )
    return tuple(names)


def _attack(program: Program, options: dict[str, Any]) -> tuple[AttackRun, int]:
    """Run the series of tests and print its result. Return the last run, and the exit code."""
    console = open_console()
    console.print(
        f"Attacking {_format_command(program.command)}. It runs unconfined, with all your rights."
    )
    with console.status("Starting") as status:
        outcome = run_campaign(
            program,
            lambda is_lockstep: _generate_setups(options, is_lockstep=is_lockstep),
            on_progress=status.update,
        )
    run = outcome.last_run
    if run.violation is None:
        print_success(console, outcome, options["milestone"], options["runs"])
        exit_code = EXIT_UNDECIDED if outcome.undecided else 0
        return run, exit_code
    print_failure(console, run)
    if outcome.runs == 1 and options["milestone"] is None and _may_be_for_another_workload(run):
        console.print(textwrap.fill(WRONG_WORKLOAD_HINT, WIDTH))
    if run.steps:
        _save_failure(program, outcome)
    return run, EXIT_FAILED


def _may_be_for_another_workload(run: AttackRun) -> bool:
    kinds = {event.message.kind for event in run.events if event.message is not None}
    is_protocol_error = run.violation is not None and run.violation.rule == PROTOCOL
    sent_kv_requests = run.setup.workload == "lin-kv" and not kinds.isdisjoint(KV_REQUEST_FIELDS)
    return sent_kv_requests and "write_ok" not in kinds and not is_protocol_error


def _generate_setups(options: dict[str, Any], *, is_lockstep: bool) -> Iterable[Setup]:
    if options["milestone"] is not None:
        milestone = MILESTONES[options["milestone"] - 1]
        return milestone.setups(options["seed"], options["runs"], is_lockstep=is_lockstep)
    default_seconds = None if is_lockstep else REAL_TIME_SECONDS
    base = Setup(
        workload=options["workload"],
        seed=options["seed"],
        faults=options["faults"],
        seconds=options["seconds"] or default_seconds,
    )
    sizes: Sequence[int]
    if options["nodes"]:
        sizes = (options["nodes"],)
    elif is_lockstep:
        sizes = CLUSTER_SIZES
    else:
        sizes = (base.nodes,)
    default_runs = DEFAULT_RUNS if is_lockstep else 1
    return generate_setups(base, options["runs"] or default_runs, sizes=sizes)


def _save_failure(program: Program, outcome: CampaignResult) -> None:
    click.echo(f"\n{describe_discovery(outcome)}")
    check_safe_to_overwrite(FAILURE_FILE, "a saved run", FILE_MARKER, CliFailureError)
    with report_write_errors(FAILURE_FILE):
        FAILURE_FILE.write_bytes(encode_failure(outcome.last_run))
    replay_command = f"multipaxos attack --replay {FAILURE_FILE}"
    if outcome.last_run.is_lockstep:
        click.echo(f"  play it again    {replay_command} -- {_format_command(program.command)}")
    click.echo(f"  step through it  {replay_command} --lab -- {_format_command(program.command)}")


def _replay(program: Program, saved: SavedFailure) -> tuple[AttackRun, int]:
    run = replay_saved_failure(program, saved)
    if not run.is_lockstep:
        click.echo("A run in real time cannot be played again. This is what happened in it.")
    if run.violation is not None:
        print_failure(open_console(), run)
        return run, EXIT_FAILED
    click.echo(
        f"This run breaks no rule now; {run.fault_free_from} of its {len(saved.steps)} steps were "
        "still possible. Attack again, to try other runs."
    )
    return run, 0


def _format_command(command: Sequence[str]) -> str:
    join = subprocess.list2cmdline if sys.platform == "win32" else shlex.join
    return printable(join(command))


def print_success(
    console: Console, outcome: CampaignResult, milestone: int | None, runs: int | None
) -> None:
    """Print that no run broke a rule, and how much happened in them."""
    mode = "" if outcome.last_run.is_lockstep else " in real time"
    totals = ", ".join(
        f"{count:,} {description}" for description, count in outcome.summary.items() if count
    )
    console.print(f"{pluralize(outcome.runs, 'run')}{mode}: {outcome.steps:,} steps, {totals}.")
    if outcome.undecided:
        undecided_runs = pluralize(outcome.undecided, "run")
        console.print(
            f"No verdict: the replies in {undecided_runs} were too hard to check.", style="bold"
        )
        return
    required_runs = [0] if milestone is None else [*MILESTONES[milestone - 1].runs.values()]
    if runs is not None and runs < max(required_runs):
        qualifier = " of one kind" if len(required_runs) > 1 else ""
        requirement = f"passing the milestone takes {max(required_runs):,} runs{qualifier}"
        console.print(f"No rule was broken, but {requirement}.")
        return
    verdict = "No rule was broken." if milestone is None else f"Milestone {milestone} is passed."
    console.print(verdict, style=f"bold {GREEN}", end=" ")
    console.print("That is no proof: another --seed tries other runs.")


def describe_discovery(outcome: CampaignResult) -> str:
    """Describe when the failure was found, and how far it was shrunk."""
    steps = len(steps_to_reproduce(outcome.last_run))
    if not outcome.last_run.is_lockstep or steps >= outcome.steps_before_shrinking:
        return f"Found in run {outcome.runs}."
    if not steps:
        return f"Found in run {outcome.runs}. It fails even without faults."
    original_steps = outcome.steps_before_shrinking
    return f"Found in run {outcome.runs}, and shortened from {original_steps} steps to {steps}."


def print_failure(console: Console, run: AttackRun) -> None:
    """Print the diagram of *run*, the node's last log lines if they help, and what went wrong."""
    violation = run.violation
    assert violation is not None
    width = min(console.width, WIDTH_MAX) if sys.stdout.isatty() else WIDTH
    has_steps = any(event.kind == "step" for event in run.events)
    if has_steps and violation.rule not in (STUCK, DETERMINISM):
        # ``since`` is the time at which the relevant part of the run begins.
        keeps_end = violation.rule != PROGRESS and not (run.is_lockstep and violation.since)
        is_about_a_key = violation.rule == LINEARIZABILITY and not run.is_lockstep
        shown_run = clients_view(run) if is_about_a_key else run
        scene = build_scene(shown_run)
        scene = excerpt(scene, since=violation.since, rows_max=ROWS_MAX, keeps_end=keeps_end)
        console.print(draw_with_legend(scene, width=width, wraps=True), end="\n\n")
    if violation.log:
        console.print("Its last printed lines and errors:")
        console.print(textwrap.indent("\n".join(violation.log), "  "), end="\n\n")
    for line in map(printable, str(violation).splitlines()):
        is_quotation = line.startswith(" ")
        wrapped = line if is_quotation else textwrap.fill(line, width)
        console.print(wrapped, style=f"bold {RED}")
    if hint := hint_for(run):
        console.print("\n" + textwrap.fill(hint, width))
    actions = (event.step.action for event in run.events if event.step)
    if not run.is_lockstep and Action.REPEAT in actions:
        console.print("Some messages arrived twice, which Maelstrom never does; see --faults.")
