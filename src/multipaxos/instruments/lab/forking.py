"""Variations of a script: fork it at an instant, or run it with other strategies."""

from collections.abc import Sequence
from itertools import takewhile
from typing import NamedTuple

from multipaxos.instruments.lab.play import Played, go_on, play_unchecked, with_calls_checked
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.simulation.stage.cut import cut

COMMANDS_MAX = 100
TICKS_PER_SECOND = 1_000_000
"""Times in a script that the lab writes are whole microseconds."""


class Fork(NamedTuple):
    """A *played* run that diverges from another after *events* events."""

    played: Played
    events: int


def fork(script: str, *, at: int, commands: Sequence[str], keep_time: bool) -> Fork:
    """
    Play *script* up to the step with *at* events, then perform *commands*.

    With *keep_time*, a run with automatic delivery lasts as long as the original. Raises
    ScriptError.
    """
    _check(at, commands)
    # Linearizability is checked at the end of a run, so its verdict is not part of a prefix.
    before = play_unchecked(script)
    beginning = cut(before.stage, at)
    kept = _lines_of(before, beginning.commands)
    after = play_unchecked("\n".join([*kept, *commands, ""]))
    if keep_time:
        after = _prolong(after, before)
    return Fork(played=with_calls_checked(after), events=beginning.events)


def _check(at: int, commands: Sequence[str]) -> None:
    if at < 0:
        raise ScriptError("a run is cut at one of its events: they count from 0")
    if len(commands) > COMMANDS_MAX:
        raise ScriptError(f"at most {COMMANDS_MAX} commands change a run at once")
    if any("\n" in command or "\r" in command for command in commands):
        raise ScriptError("a command is one line")


def _lines_of(played: Played, commands: Sequence[str]) -> list[str]:
    """Return the first lines of the script, with comments, that contain *commands*."""
    whole = 0
    for command, performed in zip(commands, played.stage.performed, strict=False):
        if command != performed:
            break
        whole += 1
    end: int | None = None
    if whole:
        end = played.lines[whole - 1].number
    elif played.lines:
        end = played.lines[0].number - 1
    return [*played.script.splitlines()[:end], *commands[whole:]]


def _prolong(after: Played, before: Played) -> Played:
    """If delivery is automatic, advance to the time at which *before* ended."""
    if after.stage.cluster.is_manual:
        return after
    missing = before.stage.cluster.time.now - after.stage.cluster.time.now
    ticks = round(missing * TICKS_PER_SECOND)
    if ticks <= 0:
        return after
    command = f"advance {ticks / 1000!r}ms"
    return go_on(after, command)


def with_strategies(script: str, *, extra: Sequence[str] = (), without: Sequence[str] = ()) -> str:
    """
    Return *script* with the strategies *extra*, and *without* others.

    Its expectations are dropped, because they assume the original strategies.
    """
    settings = [f"with {name}" for name in extra] + [f"without {name}" for name in without]
    if not settings:
        return script
    lines = script.splitlines()
    top = len(list(takewhile(lambda line: line.startswith("#"), lines)))
    kept = [line for line in lines[top:] if line.split()[:1] != ["expect"]]
    return "\n".join([*lines[:top], *settings, *kept, ""])
