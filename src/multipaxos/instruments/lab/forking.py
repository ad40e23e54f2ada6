"""
Vary a simulation script: fork it at an event, or change its strategies.

A script has one command per line, such as ``crash A``. A run's ``stage`` is the simulated cluster
that executes it. Messages are delivered either automatically, or manually by the script's commands.
"""

from collections.abc import Sequence
from itertools import dropwhile, takewhile
from typing import NamedTuple

from multipaxos.instruments.lab.script import MOVE_MARKER, REMAINDER_MARKER, ScriptError
from multipaxos.instruments.lab.script_runner import (
    ScriptRun,
    append_command,
    run_final_checks,
    run_script_unchecked,
)
from multipaxos.instruments.simulation.stage.truncation import ScriptPrefix, truncate_script

COMMANDS_MAX = 100
MICROSECONDS_PER_SECOND = 1_000_000
"""Times in a generated script are whole microseconds."""


class Fork(NamedTuple):
    """A run that diverges from the original after *shared_event_count* events."""

    script_run: ScriptRun
    shared_event_count: int


def fork(
    script: str, *, event_count: int, commands: Sequence[str], keep_duration: bool, title: str = ""
) -> Fork:
    """
    Run *script* up to the step with *event_count* events, then execute *commands*.

    With *keep_duration*, a run with automatic delivery lasts as long as the original. A *title*
    replaces the script's opening comment. Raises ScriptError.
    """
    _validate_fork(event_count, commands)
    # Linearizability is checked at the end of a run, so its verdict is not part of a prefix.
    original = run_script_unchecked(script)
    prefix = _shared_prefix(original, event_count)
    kept_lines = _script_prefix(original, prefix.commands)
    if title:
        body = dropwhile(lambda line: line.startswith("#"), kept_lines)
        kept_lines = [f"# {' '.join(title.split())}", *body]
    moves = [command + MOVE_MARKER for command in commands]
    forked = run_script_unchecked("\n".join([*kept_lines, *moves, ""]))
    if keep_duration:
        forked = _advance_to_original_end(forked, original)
    return Fork(script_run=run_final_checks(forked), shared_event_count=prefix.events)


def events_before_first_move(script_run: ScriptRun) -> int | None:
    """Return how many events precede the user's first move; None if the run is unchanged."""
    return min(_events_before_marked_commands(script_run, MOVE_MARKER), default=None)


def events_after_last_move(script_run: ScriptRun) -> int:
    """Return how many events the run has before it only lets its remaining time pass."""
    if not script_run.script.rstrip().endswith(REMAINDER_MARKER):
        return len(script_run.stage.events)
    return max(_events_before_marked_commands(script_run, REMAINDER_MARKER), default=0)


def _events_before_marked_commands(script_run: ScriptRun, marker: str) -> list[int]:
    texts = script_run.script.splitlines()
    steps = script_run.stage.steps_taken
    return [
        max((step.events for step in steps if step.line < index), default=0)
        for index, line in enumerate(script_run.lines)
        if texts[line.number - 1].endswith(marker)
    ]


def _shared_prefix(original: ScriptRun, event_count: int) -> ScriptPrefix:
    has_remainder = original.script.rstrip().endswith(REMAINDER_MARKER)
    if has_remainder and event_count == events_after_last_move(original):
        # Keep all moves, including those that add no event, such as arming a crash.
        return ScriptPrefix(commands=tuple(original.stage.performed[:-1]), events=event_count)
    return truncate_script(original.stage, event_count)


def _validate_fork(event_count: int, commands: Sequence[str]) -> None:
    if event_count < 0:
        raise ScriptError("a run is cut at one of its events: they count from 0")
    if len(commands) > COMMANDS_MAX:
        raise ScriptError(f"at most {COMMANDS_MAX} commands change a run at once")
    if any("\n" in command or "\r" in command for command in commands):
        raise ScriptError("a command is one line")


def _script_prefix(script_run: ScriptRun, commands: Sequence[str]) -> list[str]:
    """Return the first lines of the script, with comments, that contain *commands*."""
    matching_count = 0
    for command, performed in zip(commands, script_run.stage.performed, strict=False):
        if command != performed:
            break
        matching_count += 1
    end: int | None = None
    if matching_count:
        end = script_run.lines[matching_count - 1].number
    elif script_run.lines:
        end = script_run.lines[0].number - 1
    return [*script_run.script.splitlines()[:end], *commands[matching_count:]]


def _advance_to_original_end(forked: ScriptRun, original: ScriptRun) -> ScriptRun:
    """If delivery is automatic, advance to the time at which *original* ended."""
    if forked.stage.cluster.is_manual:
        return forked
    missing_seconds = original.stage.cluster.time.now - forked.stage.cluster.time.now
    microseconds = round(missing_seconds * MICROSECONDS_PER_SECOND)
    if microseconds <= 0:
        return forked
    command = f"advance {microseconds / 1000!r}ms{REMAINDER_MARKER}"
    return append_command(forked, command)


def with_strategies(script: str, *, extra: Sequence[str] = (), without: Sequence[str] = ()) -> str:
    """
    Return *script* with the strategies in *extra* added, and those in *without* removed.

    Its assertions (``expect`` lines) are dropped, because they assume the original strategies.
    """
    settings = [f"with {name}" for name in extra] + [f"without {name}" for name in without]
    if not settings:
        return script
    lines = script.splitlines()
    header_length = len(list(takewhile(lambda line: line.startswith("#"), lines)))
    kept_lines = [line for line in lines[header_length:] if line.split()[:1] != ["expect"]]
    return "\n".join([*lines[:header_length], *settings, *kept_lines, ""])
