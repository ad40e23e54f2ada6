"""Play a script, within limits on its events and running time."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.lab.calls import check_finished
from multipaxos.instruments.lab.script import Line, ScriptError, read_lines
from multipaxos.instruments.simulation.clock import TooManyStepsError
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.stage import BadCommandError, Stage
from multipaxos.trace import printable
from multipaxos.trace.words.values import clipped

EVENTS_MAX = 30_000
STEPS_MAX = 60_000
PLAY_SECONDS_MAX = 15.0
SHOWN_LENGTH_MAX = 60
SHORTEN = "Let less time pass, or less happen; `multipaxos simulate` plays longer ones"


@dataclass(frozen=True, slots=True, kw_only=True)
class Played:
    """
    A script that was played on *stage*.

    *lines* holds the commands that the stage performed, and *judged* the invariants checked.
    """

    script: str
    lines: tuple[Line, ...]
    stage: Stage
    judged: Sequence[str] = ()


def play(script: str, *, clock: Callable[[], float] = time.monotonic) -> Played:
    """
    Play *script* and check linearizability.

    Raises ScriptError if it is invalid, too long, or takes more than PLAY_SECONDS_MAX by *clock*.
    """
    return with_calls_checked(play_unchecked(script, clock=clock))


def play_unchecked(script: str, *, clock: Callable[[], float] = time.monotonic) -> Played:
    """Play *script* so that it can be continued. Raises as :func:`play` does."""
    lines = read_lines(script)
    ends_at = clock() + PLAY_SECONDS_MAX
    stage = Stage(tolerant=True, on_step=lambda: _check_length(stage, clock, ends_at))
    for line in lines:
        perform(stage, line)
    try:
        stage.begin()
    except BadCommandError as error:
        # The script has only settings, and they conflict.
        raise _refused(lines[-1], error) from error
    return Played(script=script, lines=lines, stage=stage)


def go_on(played: Played, command: str) -> Played:
    """
    Append *command* to the *played* run, changing its stage in place.

    The run must be unchecked: linearizability is checked once, at the end. Raises as :func:`play`
    does.
    """
    script = f"{played.script.rstrip()}\n{command}\n"
    line = Line(number=len(script.splitlines()), command=command)
    perform(played.stage, line)
    return Played(script=script, lines=(*played.lines, line), stage=played.stage)


def perform(stage: Stage, line: Line) -> None:
    """Carry out *line* on a tolerant *stage*. Raises ScriptError."""
    try:
        stage.perform(line.command)
    except (BadCommandError, NoSuchMessageError) as error:
        raise _refused(line, error) from error
    except TooManyStepsError as error:
        raise _refused(line, f"the run is too long for the lab: {error}. {SHORTEN}") from error
    except InvariantViolation as violation:
        # A violation outside any server's event, such as a disk that lies.
        stage.cluster.invariants.on_violation(violation)
    if stage.begun:
        stage.cluster.time.steps_max = STEPS_MAX


def _check_length(stage: Stage, clock: Callable[[], float], ends_at: float) -> None:
    if len(stage.events) > EVENTS_MAX:
        raise TooManyStepsError(f"its trace has more than {EVENTS_MAX:,} events")
    if clock() > ends_at:
        raise TooManyStepsError(f"playing it takes more than {PLAY_SECONDS_MAX:g} s")


def _refused(line: Line, why: object) -> ScriptError:
    shown = clipped(printable(line.command), SHOWN_LENGTH_MAX)
    return ScriptError(f"line {line.number}, {shown}: {why}")


def with_calls_checked(played: Played) -> Played:
    """Check the finished run *played* for linearizability (I11) if possible, and return it."""
    return replace(played, judged=check_finished(played.stage.cluster))
