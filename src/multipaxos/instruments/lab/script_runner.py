"""
Run a simulation script for the lab, within limits on events and running time.

A script has one command per line: first the cluster's settings, then actions such as ``crash A``.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.lab.final_checks import check_finished_run
from multipaxos.instruments.lab.script import ScriptError, ScriptLine, parse_script
from multipaxos.instruments.simulation.clock import TooManyStepsError
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.scenario import strip_comment
from multipaxos.instruments.simulation.stage import BadCommandError, Stage
from multipaxos.trace import printable
from multipaxos.trace.descriptions.values import truncate

EVENTS_MAX = 30_000
"""The most events in the run's trace."""
STEPS_MAX = 60_000
"""The limit on the callbacks that the simulator's virtual clock runs."""
RUN_SECONDS_MAX = 15.0
QUOTED_COMMAND_LENGTH_MAX = 60
TOO_LONG_ADVICE = "Let less time pass, or less happen; `multipaxos simulate` plays longer ones"


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptRun:
    """An executed script, with its commands in *lines*."""

    script: str
    lines: tuple[ScriptLine, ...]
    stage: Stage
    """The simulated cluster that executed the commands."""
    checked_invariants: Sequence[str] = ()


def run_script(script: str, *, clock: Callable[[], float] = time.monotonic) -> ScriptRun:
    """
    Run *script* and check linearizability.

    Raises ScriptError if it is invalid, too long, or takes more than RUN_SECONDS_MAX by *clock*.
    """
    return run_final_checks(run_script_unchecked(script, clock=clock))


def run_script_unchecked(script: str, *, clock: Callable[[], float] = time.monotonic) -> ScriptRun:
    """Like :func:`run_script`, but skip the final checks, so that the run can be continued."""
    lines = parse_script(script)
    stage = limited_stage(clock)
    for line in lines:
        execute_line(stage, line)
    try:
        stage.begin()  # Build and start the cluster, unless a command has already done so.
    except BadCommandError as error:
        # The script has only settings, and they conflict.
        raise _script_error(lines[-1], error) from error
    return ScriptRun(script=script, lines=lines, stage=stage)


def limited_stage(clock: Callable[[], float] = time.monotonic) -> Stage:
    """Return a stage that only records violations, and stops a run that exceeds the limits."""
    deadline = clock() + RUN_SECONDS_MAX
    stage = Stage(tolerant=True, on_step=lambda: _check_limits(stage, clock, deadline))
    return stage


def append_command(script_run: ScriptRun, command: str) -> ScriptRun:
    """
    Append *command* to *script_run*, changing its stage in place.

    The run must be unchecked: linearizability is checked once, at the end. Raises ScriptError.
    """
    script = f"{script_run.script.rstrip()}\n{command}\n"
    line = ScriptLine(number=len(script.splitlines()), command=strip_comment(command))
    execute_line(script_run.stage, line)
    return ScriptRun(script=script, lines=(*script_run.lines, line), stage=script_run.stage)


def execute_line(stage: Stage, line: ScriptLine) -> None:
    """Execute *line*. *stage* must be tolerant (only record violations). Raises ScriptError."""
    try:
        stage.perform(line.command)
    except (BadCommandError, NoSuchMessageError) as error:
        raise _script_error(line, error) from error
    except TooManyStepsError as error:
        reason = f"the run is too long for the lab: {error}. {TOO_LONG_ADVICE}"
        raise _script_error(line, reason) from error
    except InvariantViolation as violation:
        # A violation outside any server's event, such as a disk that loses synced writes.
        stage.cluster.invariants.on_violation(violation)
    if stage.begun:
        stage.cluster.time.steps_max = STEPS_MAX


def _check_limits(stage: Stage, clock: Callable[[], float], deadline: float) -> None:
    if len(stage.events) > EVENTS_MAX:
        raise TooManyStepsError(f"its trace has more than {EVENTS_MAX:,} events")
    if clock() > deadline:
        raise TooManyStepsError(f"playing it takes more than {RUN_SECONDS_MAX:g} s")


def _script_error(line: ScriptLine, reason: object) -> ScriptError:
    command = truncate(printable(line.command), QUOTED_COMMAND_LENGTH_MAX)
    return ScriptError(f"line {line.number}, {command}: {reason}")


def run_final_checks(script_run: ScriptRun) -> ScriptRun:
    """Check the finished *script_run* for linearizability if feasible, and return it."""
    return replace(script_run, checked_invariants=check_finished_run(script_run.stage.cluster))
