"""``multipaxos attack``: run your own server, in any language, under faults."""

import shlex
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from multipaxos.cli.entry import EXIT_FAILED, EXIT_UNDECIDED, BadInputError, FailedError
from multipaxos.cli.output import open_console
from multipaxos.cli.parameters import FilePath, Seconds, WholeNumber, refuse_page_options
from multipaxos.text_file import TextFileError, read_text
from multipaxos.trace import printable

if TYPE_CHECKING:
    from multipaxos.instruments.attack.campaign import Outcome, Saved
    from multipaxos.instruments.attack.process import Program
    from multipaxos.instruments.attack.run import Run
    from multipaxos.instruments.attack.steps import Setup

RUNS = 300
FAILURE_FILE = Path("attack.json")
FILE_LENGTH_MAX = 200_000_000
DRAWING = ("workload", "nodes", "faults", "seconds")
"""The options that a milestone or a saved run settles by itself."""


@click.command(
    short_help="Attack a server that you wrote, in any language.",
    context_settings={"allow_interspersed_args": False},
)
@click.argument("command", metavar="-- COMMAND...", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--milestone",
    metavar="N",
    type=WholeNumber(1, 6),
    help="Check milestone N of the course, which sets the workload and the faults.",
)
@click.option(
    "--workload",
    type=click.Choice(["lin-kv", "consensus", "log"]),
    default="lin-kv",
    show_default=True,
    help="What the clients ask for.",
)
@click.option(
    "--nodes",
    metavar="N",
    type=WholeNumber(1, 9),
    help="The number of nodes. Default: 3 in real time, 3 to 5 in lockstep.",
)
@click.option(
    "--faults",
    metavar="LIST",
    help="none, or some of delay,loss,duplicates,partitions,pauses,crashes,retries. Default: all "
    "but retries. Crashes need lockstep.",
)
@click.option("--seed", metavar="TEXT", default="1", help="Draw other runs. Default: 1.")
@click.option(
    "--runs",
    metavar="N",
    type=WholeNumber(1, 10**9),
    help=f"The number of runs. Default: {RUNS} in lockstep, 1 in real time, or the milestone's.",
)
@click.option(
    "--seconds",
    metavar="S",
    type=Seconds(),
    help="How long the clients of a run ask under faults. Default: 30 in real time, at most 3 in "
    "lockstep.",
)
@click.option(
    "--timeout",
    "timeout_seconds",
    metavar="S",
    type=Seconds(),
    default=10.0,
    help="How long a node may take to start, or for one event. Default: 10.",
)
@click.option(
    "--replay",
    "replay_path",
    metavar="FILE",
    type=FilePath(what="file", dir_okay=False),
    help=f"Play the run in FILE again. A failure is saved as {FAILURE_FILE}.",
)
@click.option(
    "--lab", is_flag=True, help="Then step through the failure, or a run, in the browser."
)
@click.option(
    "--port",
    metavar="N",
    type=WholeNumber(0, 65535),
    default=0,
    help="The lab's port on 127.0.0.1. Default: a free one.",
)
@click.option("--no-browser", is_flag=True, help="Print the lab's URL without opening a browser.")
def attack(
    command: tuple[str, ...],
    replay_path: Path | None,
    timeout_seconds: float,
    lab: bool,
    port: int,
    no_browser: bool,
    **options: Any,
) -> None:
    """
    Run COMMAND as each node of a cluster, inject faults, and check what the clients see.

    The nodes speak Maelstrom's protocol: JSON lines on standard input and output. A node that was
    written for Maelstrom runs in real time. One that opts in to lockstep runs in virtual time and
    also crashes; its runs repeat, and a failure is shrunk to a few steps.

    COMMAND runs unconfined, with all your rights. Attack only programs that you trust.

    Exit code 0: no rule was broken. Exit code 1: one was, or the program misbehaved. Exit code 2:
    the command is invalid or cannot be started. Exit code 4: a history was too hard to check.
    """
    from multipaxos.instruments.attack.process import CannotStartError, Program

    _check_usage(command, replays=replay_path is not None, milestone=options["milestone"], lab=lab)
    options["faults"] = _faults(options["faults"])
    saved = None if replay_path is None else _read(replay_path)
    with Program(command, timeout_seconds=timeout_seconds) as program:
        try:
            run, code = _attack(program, options) if saved is None else _replay(program, saved)
        except CannotStartError as error:
            raise BadInputError(str(error)) from error
        if lab and run.events:
            _open_lab(program, run, port, opens_browser=not no_browser)
    sys.exit(code)


def _check_usage(
    command: Sequence[str], *, replays: bool, milestone: int | None, lab: bool
) -> None:
    if not command:
        raise BadInputError("Name the program to attack: multipaxos attack -- python server.py")
    if not lab:
        refuse_page_options("{option} is for the lab: add --lab.")
    if replays:
        _refuse_beside("--replay", (*DRAWING, "milestone", "seed", "runs"))
    elif milestone is not None:
        _refuse_beside("--milestone", DRAWING)


def _refuse_beside(option: str, names: Iterable[str]) -> None:
    for name in names:
        if click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise BadInputError(f"--{name} does not go with {option}: leave out one of the two.")


def _faults(typed: str | None) -> tuple[str, ...]:
    from multipaxos.instruments.attack.steps import FAULTS, USUAL_FAULTS

    if typed is None:
        return USUAL_FAULTS
    names = [name for name in typed.replace(",", " ").split() if name != "none"]
    for name in names:
        if name not in FAULTS:
            raise BadInputError(
                f'There is no fault "{printable(name)}"; choose from: none, {", ".join(FAULTS)}.'
            )
    return tuple(names)


def _read(path: Path) -> "Saved":
    import msgspec

    from multipaxos.instruments.attack.campaign import Saved

    try:
        return msgspec.json.decode(read_text(path, length_max=FILE_LENGTH_MAX), type=Saved)
    except OSError as error:
        raise BadInputError(f"{path} cannot be read: {error.strerror}.") from error
    except (TextFileError, msgspec.DecodeError, RecursionError) as error:
        raise BadInputError(f"{path} is not a run that an attack saved: {error}.") from error


def _attack(program: "Program", options: dict[str, Any]) -> tuple["Run", int]:
    """Return the run to look at, and the exit code."""
    from multipaxos.instruments.attack.campaign import campaign
    from multipaxos.instruments.cli.attack_report import tell_failure, tell_success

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
        tell_success(console, outcome, milestone=options["milestone"])
        return run, EXIT_UNDECIDED if outcome.undecided else 0
    tell_failure(console, run)
    if run.steps:
        _save(program, outcome)
    return run, EXIT_FAILED


def _setups(options: dict[str, Any], *, is_lockstep: bool) -> Iterable["Setup"]:
    from multipaxos.instruments.attack.campaign import SIZES, setups
    from multipaxos.instruments.attack.run import REAL_TIME_SECONDS
    from multipaxos.instruments.attack.steps import Setup
    from multipaxos.instruments.course.milestones import MILESTONES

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


def _save(program: "Program", outcome: "Outcome") -> None:
    from multipaxos.instruments.attack.campaign import MARK, to_file
    from multipaxos.instruments.cli.attack_report import found_in_words

    click.echo(f"\n{found_in_words(outcome)}")
    try:
        if FAILURE_FILE.exists() and MARK not in FAILURE_FILE.read_bytes():
            raise FailedError(f"{FAILURE_FILE} is not a saved run, so it was not overwritten.")
        FAILURE_FILE.write_bytes(to_file(outcome.last))
    except OSError as error:
        raise FailedError(f"{FAILURE_FILE} cannot be written: {error.strerror}.") from error
    again = f"multipaxos attack --replay {FAILURE_FILE}"
    if outcome.last.is_lockstep:
        click.echo(f"  play it again    {again} -- {_typed(program.command)}")
    click.echo(f"  step through it  {again} --lab -- {_typed(program.command)}")


def _replay(program: "Program", saved: "Saved") -> tuple["Run", int]:
    from multipaxos.instruments.attack.campaign import from_file
    from multipaxos.instruments.cli.attack_report import tell_failure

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


def _open_lab(program: "Program", run: "Run", port: int, *, opens_browser: bool) -> None:
    from multipaxos.instruments.cli.lab_page import open_lab
    from multipaxos.instruments.lab.attacked import AttackService

    service = AttackService(program, run)
    open_lab(service, port, opens_browser=opens_browser, notice="Press Ctrl+C to stop it.").run()


def _typed(command: Sequence[str]) -> str:
    join = subprocess.list2cmdline if sys.platform == "win32" else shlex.join
    return printable(join(command))
