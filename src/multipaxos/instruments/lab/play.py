"""Play a script, within limits on its length and running time, and check its clients' calls."""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.invariants.linearizability import (
    Operation,
    UndecidedError,
    check_linearizable,
)
from multipaxos.instruments.invariants.names import LINEARIZABLE, NAMES, PROGRESS, STEPS_ALLOWED
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.clock import TooManyStepsError
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.scenario import command_of, script_in
from multipaxos.instruments.simulation.stage import BadCommandError, Stage
from multipaxos.instruments.simulation.workloads.clients import history_of
from multipaxos.trace import printable
from multipaxos.trace.words.values import clipped

LINES_MAX = 2_000
LINE_LENGTH_MAX = 2_000
EVENTS_MAX = 30_000
STEPS_MAX = 60_000
PLAY_SECONDS_MAX = 15.0
CALLS_MAX = 60
"""Maximum calls to check; the search could take too long for more."""
SHOWN_LENGTH_MAX = 60
SHORTEN = "Let less time pass, or less happen; `multipaxos simulate` plays longer ones"
OFFSTAGE = "  # offstage"
"""Ends a command that only tidies up: the diagram treats the messages it loses as routine."""


class ScriptError(MultipaxosError, ValueError):
    """A script cannot be played; the message names the line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """One command of a script. *number* counts from 1, and *caption* is the comment above it."""

    number: int = 0
    command: str
    caption: str = ""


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


def read_lines(script: str) -> tuple[Line, ...]:
    """Return the commands of *script*, up to its golden trace. Raises ScriptError."""
    if len(script) > LINES_MAX * LINE_LENGTH_MAX:
        raise ScriptError(f"a script has at most {LINES_MAX * LINE_LENGTH_MAX:,} characters")
    texts = script_in(script).splitlines()
    if len(texts) > LINES_MAX:
        raise ScriptError(f"a script has at most {LINES_MAX:,} lines, and this one {len(texts):,}")
    lines: list[Line] = []
    comments: list[str] = []
    for number, text in enumerate(texts, start=1):
        if len(text) > LINE_LENGTH_MAX:
            raise ScriptError(f"line {number}: a line has at most {LINE_LENGTH_MAX:,} characters")
        command = command_of(text)
        if command:
            # The comment at the top describes the whole script.
            lines.append(Line(number=number, command=command, caption=" ".join(comments)))
            comments = []
        elif text.startswith("#") and (lines or not _is_top(texts, number)):
            comments.append(text.lstrip("#").strip())
    return tuple(lines)


def _is_top(texts: list[str], number: int) -> bool:
    """Tell whether line *number* belongs to the comment that the script begins with."""
    return all(text.startswith("#") for text in texts[:number])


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
    cluster = played.stage.cluster
    left_out = {PROGRESS, LINEARIZABLE}  # A finite run cannot show liveness.
    if cluster.audit is None:
        left_out.add(STEPS_ALLOWED)
    if len(cluster.calls) <= CALLS_MAX:
        with suppress(UndecidedError):
            history = _in_order_of_events(cluster)
            cluster.invariants.run_check(lambda: check_linearizable(history, cluster.machine))
            left_out.remove(LINEARIZABLE)
    return replace(played, judged=[name for name in NAMES if name not in left_out])


def _in_order_of_events(cluster: SimulatedCluster) -> list[Operation]:
    """
    Return the clients' history, with trace indexes as times.

    With manual delivery no virtual time passes, so all calls would seem to overlap.
    """
    called: dict[object, float] = {}
    returned: dict[object, float] = {}
    for place, event in enumerate(cluster.trace.events):
        if event.kind == "called":
            called.setdefault(event.fields["request"], place)
        elif event.kind == "returned":
            returned.setdefault(event.fields["request"], place)
    return [
        replace(
            operation,
            called_at=called[operation.name],
            returned_at=returned.get(operation.name, math.inf),
        )
        for operation in history_of(cluster)
    ]
