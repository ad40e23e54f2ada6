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

from multipaxos.cli.entry import EXIT_FAILED, EXIT_UNDECIDED, BadInputError, FailedError, writing
from multipaxos.cli.output import open_console
from multipaxos.cli.parameters import (
    file_option,
    number_option,
    option,
    read_user_text,
    refuse_options,
    seconds_option,
)
from multipaxos.instruments.attack.campaign import (
    MARK,
    SIZES,
    Outcome,
    Saved,
    campaign,
    from_file,
    setups,
    to_file,
)
from multipaxos.instruments.attack.causes import likely_cause
from multipaxos.instruments.attack.key_value import FIELDS
from multipaxos.instruments.attack.picture import clients_view, excerpt, scene_of
from multipaxos.instruments.attack.process import CannotStartError, Program
from multipaxos.instruments.attack.protocol import (
    DETERMINISM,
    LINEARIZABILITY,
    PROGRESS,
    PROTOCOL,
    STUCK,
)
from multipaxos.instruments.attack.run import REAL_TIME_SECONDS, Run
from multipaxos.instruments.attack.shrink import script_of
from multipaxos.instruments.attack.steps import FAULTS, USUAL_FAULTS, Action, Setup
from multipaxos.instruments.cli.lab_page import open_lab
from multipaxos.instruments.cli.options import PAGE_OPTIONS, check_replaceable, port_option
from multipaxos.instruments.course.hints import usual_causes
from multipaxos.instruments.course.milestones import MILESTONES
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.trace import printable
from multipaxos.trace.colours import GREEN, RED
from multipaxos.trace.words.values import counted

WIDTH = 100
WIDTH_MAX = 160
ROWS_MAX = 50

RUNS = 300

FAILURE_FILE = Path("attack.json")

FILE_LENGTH_MAX = 200_000_000

OTHER_WORKLOAD = (
    "No write was served. The clients sent read, write and cas, which is the workload lin-kv; if "
    "the program is for another one, see --workload and --milestone."
)

DRAWING = ("workload", "nodes", "faults", "seconds")
"""The options that a milestone or a saved run settles by itself."""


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
    if not options["lab"]:
        refuse_options(PAGE_OPTIONS, "{option} is for the lab: add --lab.")
    beside = "{option} does not go with %s: leave out one of the two."
    if options["replay_path"] is not None:
        refuse_options((*DRAWING, "milestone", "seed", "runs"), beside % "--replay")
    elif options["milestone"] is not None:
        refuse_options(DRAWING, beside % "--milestone")
    options["faults"] = _faults(options["faults"])
    saved = None if options["replay_path"] is None else _read(options["replay_path"])
    with Program(command, timeout_seconds=options["timeout_seconds"]) as program:
        try:
            run, code = _attack(program, options) if saved is None else _replay(program, saved)
        except CannotStartError as error:
            raise BadInputError(str(error)) from error
        if options["lab"] and run.events:
            from multipaxos.instruments.lab.attacked import AttackService

            service = AttackService(program, run)
            open_lab(service, options["port"], opens_browser=not options["no_browser"]).run()
    sys.exit(code)


def _read(path: Path) -> Saved:
    what = "a run that an attack saved"
    try:
        return msgspec.json.decode(
            read_user_text(path, what, length_max=FILE_LENGTH_MAX), type=Saved
        )
    except (msgspec.DecodeError, RecursionError) as error:
        raise BadInputError(f"{path} is not {what}: {error}.") from error


def _faults(typed: str | None) -> tuple[str, ...]:
    if typed is None:
        return USUAL_FAULTS
    names = [name for name in typed.replace(",", " ").split() if name != "none"]
    for name in names:
        if name not in FAULTS:
            raise BadInputError(
                f'There is no fault "{printable(name)}"; choose from: none, {", ".join(FAULTS)}.'
            )
    return tuple(names)


def _attack(program: Program, options: dict[str, Any]) -> tuple[Run, int]:
    """Return the run to look at, and the exit code."""
    console = open_console()
    console.print(f"Attacking {_typed(program.command)}. It runs unconfined, with all your rights.")
    with console.status("Starting") as status:
        outcome = campaign(
            program,
            lambda is_lockstep: _setups(options, is_lockstep=is_lockstep),
            on_progress=status.update,
        )
    run = outcome.last
    if run.violation is None:
        tell_success(console, outcome, options["milestone"], options["runs"])
        return run, EXIT_UNDECIDED if outcome.undecided else 0
    tell_failure(console, run)
    if outcome.runs == 1 and options["milestone"] is None and _may_be_for_another_workload(run):
        console.print(textwrap.fill(OTHER_WORKLOAD, WIDTH))
    if run.steps:
        _save(program, outcome)
    if options["milestone"] is not None and likely_cause(run) is None:
        _tell_usual_causes(console, options["milestone"], run)
    return run, EXIT_FAILED


def _tell_usual_causes(console: Console, milestone: int, run: Run) -> None:
    assert run.violation is not None
    if causes := usual_causes(milestone, run.violation.rule):
        console.print(f"\nIn milestone {milestone}, the most common causes of this are:")
        for cause in causes:
            console.print(textwrap.fill(cause, WIDTH, initial_indent="- ", subsequent_indent="  "))


def _may_be_for_another_workload(run: Run) -> bool:
    kinds = {event.message.kind for event in run.events if event.message is not None}
    is_plumbing = run.violation is not None and run.violation.rule == PROTOCOL
    was_asked = run.setup.workload == "lin-kv" and not kinds.isdisjoint(FIELDS)
    return was_asked and "write_ok" not in kinds and not is_plumbing


def _setups(options: dict[str, Any], *, is_lockstep: bool) -> Iterable[Setup]:
    if options["milestone"] is not None:
        milestone = MILESTONES[options["milestone"] - 1]
        return milestone.setups(options["seed"], options["runs"], is_lockstep=is_lockstep)
    base = Setup(
        workload=options["workload"],
        seed=options["seed"],
        faults=options["faults"],
        seconds=options["seconds"] or (None if is_lockstep else REAL_TIME_SECONDS),
    )
    sizes = SIZES if is_lockstep else (base.nodes,)
    runs = options["runs"] or (RUNS if is_lockstep else 1)
    return setups(base, runs, sizes=(options["nodes"],) if options["nodes"] else sizes)


def _save(program: Program, outcome: Outcome) -> None:
    click.echo(f"\n{found_in_words(outcome)}")
    check_replaceable(FAILURE_FILE, "a saved run", MARK, FailedError)
    with writing(FAILURE_FILE):
        FAILURE_FILE.write_bytes(to_file(outcome.last))
    again = f"multipaxos attack --replay {FAILURE_FILE}"
    if outcome.last.is_lockstep:
        click.echo(f"  play it again    {again} -- {_typed(program.command)}")
    click.echo(f"  step through it  {again} --lab -- {_typed(program.command)}")


def _replay(program: Program, saved: Saved) -> tuple[Run, int]:
    run = from_file(program, saved)
    if not run.is_lockstep:
        click.echo("A run in real time cannot be played again. This is what happened in it.")
    if run.violation is not None:
        tell_failure(open_console(), run)
        return run, EXIT_FAILED
    click.echo(
        f"This run breaks no rule now; {run.calm_from} of its {len(saved.steps)} steps were still "
        "possible. Attack again, to try other runs."
    )
    return run, 0


def _typed(command: Sequence[str]) -> str:
    join = subprocess.list2cmdline if sys.platform == "win32" else shlex.join
    return printable(join(command))


def tell_success(
    console: Console, outcome: Outcome, milestone: int | None, runs: int | None
) -> None:
    """Print that no run broke a rule, and how much happened in them."""
    mode = "lockstep" if outcome.last.is_lockstep else "real time"
    done = ", ".join(f"{count:,} {what}" for what, count in outcome.summary.items() if count)
    console.print(f"{counted(outcome.runs, 'run')} in {mode}: {outcome.steps:,} steps, {done}.")
    if outcome.undecided:
        hard = counted(outcome.undecided, "run")
        console.print(f"Undecided: the history of {hard} was too hard to check.", style="bold")
        return
    due = [0] if milestone is None else [*MILESTONES[milestone - 1].runs.values()]
    if runs is not None and runs < max(due):
        which = " of a workload" if len(due) > 1 else ""
        takes = f"passing the milestone takes {max(due):,} runs{which}"
        console.print(f"No rule was broken, but {takes}.")
        return
    verdict = "No rule was broken." if milestone is None else f"Milestone {milestone} is passed."
    console.print(verdict, style=f"bold {GREEN}", end=" ")
    console.print("That is no proof: another --seed tries other runs.")


def found_in_words(outcome: Outcome) -> str:
    """Say when the failure was found, and how far it was shrunk."""
    steps = len(script_of(outcome.last))
    if not outcome.last.is_lockstep or steps >= outcome.steps_before:
        return f"Found in run {outcome.runs}."
    if not steps:
        return f"Found in run {outcome.runs}. It fails even without faults."
    return f"Found in run {outcome.runs}, and shrunk from {outcome.steps_before} steps to {steps}."


def tell_failure(console: Console, run: Run) -> None:
    """Print the picture of *run*, the node's last log lines if they help, and what went wrong."""
    violation = run.violation
    assert violation is not None
    width = min(console.width, WIDTH_MAX) if sys.stdout.isatty() else WIDTH
    has_steps = any(event.kind == "step" for event in run.events)
    if has_steps and violation.rule not in (STUCK, DETERMINISM):
        keeps_end = violation.rule != PROGRESS and not (run.is_lockstep and violation.since)
        is_about_a_key = violation.rule == LINEARIZABILITY and not run.is_lockstep
        scene = scene_of(clients_view(run) if is_about_a_key else run)
        scene = excerpt(scene, since=violation.since, rows_max=ROWS_MAX, keeps_end=keeps_end)
        console.print(draw_with_legend(scene, width=width, wraps=True), end="\n\n")
    if violation.log:
        console.print("Its last lines of standard error:")
        console.print(textwrap.indent("\n".join(violation.log), "  "), end="\n\n")
    for line in map(printable, str(violation).splitlines()):
        is_quotation = line.startswith(" ")
        console.print(line if is_quotation else textwrap.fill(line, width), style=f"bold {RED}")
    if cause := likely_cause(run):
        console.print(f"\n{textwrap.fill(f'Likely cause: {cause}', width)}")
    if not run.is_lockstep and any(e.step and e.step.action is Action.REPEAT for e in run.events):
        console.print("Some messages arrived twice, which Maelstrom never does; see --faults.")
