"""
Play lab scripts with a solution, up to the point where it does harm.

However a mistake was found, it is replayed here on the real servers, as the lab will play it.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from multipaxos.instruments.invariants.names import HARMS
from multipaxos.instruments.practice.exercise import Run
from multipaxos.instruments.practice.solution import SolutionError
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.scenario import command_of
from multipaxos.instruments.simulation.stage import BadCommandError, Stage, Step
from multipaxos.trace import TraceEvent

EXPECT = "expect"
EVENTS_MAX = 5_000
SHOWN_STEPS = 30
ENDLESS = "the servers never come to rest, and flood each other with messages"


@dataclass(frozen=True, slots=True, kw_only=True)
class Harm:
    """
    A run that shows a mistake.

    *what* says what happened, and *hint* where to look. *commands* reproduce it up to the mistake,
    and *events* is its trace.
    """

    what: str
    hint: str
    commands: Sequence[str]
    events: Sequence[TraceEvent]


def play_run(head: Sequence[str], run: Run) -> Harm | None:
    """Return the harm that is done in *run*, the shortest of all seeds; None if there is none."""
    found = [
        harm
        for seed in range(run.seeds)
        if (harm := _play([*head, *[f"seed {seed}"] * (run.seeds > 1)], run)) is not None
    ]
    return min(found, key=lambda harm: len(harm.events), default=None)


def replay(harm: Harm) -> None:
    """Play the script of *harm* again, as far as it goes."""
    stage = Stage(tolerant=True, on_step=lambda: _check_length(stage))
    with suppress(BadCommandError, NoSuchMessageError, _EndlessError):
        for command in filter(None, map(command_of, harm.commands)):
            stage.perform(command)


def broken_on(stage: Stage) -> str:
    """Return which invariant broke last on *stage*, in words; nothing if none did."""
    broken = [violation.name for violation in stage.cluster.violations.values()]
    return HARMS[broken[-1]] if broken else ""


def _play(head: Sequence[str], run: Run) -> Harm | None:
    stage = Stage(tolerant=True, on_step=lambda: _check_length(stage))
    performed: list[str] = []
    harm: Harm | None = None
    for line in [*head, *run.script.strip().splitlines()]:
        command = command_of(line)
        if not command:
            performed.append(line)  # The lab shows a comment as the next command's caption.
            continue
        known = len(stage.cluster.violations) if stage.begun else 0
        is_endless = False
        try:
            stage.perform(command)
        except NoSuchMessageError:
            break
        except _EndlessError:
            is_endless = True
        except SolutionError:
            raise
        except BadCommandError:
            if not command.startswith(EXPECT):
                raise
            return harm or _harm(run, run.otherwise, performed, stage.events)
        if stage.begun and len(stage.cluster.violations) > known:
            # One violation may lead to another that is more telling.
            parts, events = _until_broken(stage, command)
            harm = _harm(run, broken_on(stage), [*performed, parts], stage.events[:events])
        if is_endless:
            return harm or _harm(run, ENDLESS, *_beginning(stage, performed))
        performed.append(command)
    return harm


class _EndlessError(Exception):
    """The run has more events than any healthy one."""


def _check_length(stage: Stage) -> None:
    if len(stage.events) > EVENTS_MAX:
        raise _EndlessError


def _harm(run: Run, what: str, commands: Sequence[str], events: Sequence[TraceEvent]) -> Harm:
    kept = [command for command in commands if not command.startswith(EXPECT)]
    return Harm(what=what, hint=run.hint, commands=kept, events=tuple(events))


def _beginning(
    stage: Stage, performed: Sequence[str]
) -> tuple[Sequence[str], Sequence[TraceEvent]]:
    """Return the commands *performed*, followed by the first steps of the endless one."""
    last = stage.steps_taken[-1].line
    steps = [step for step in stage.steps_taken if step.line == last][:SHOWN_STEPS]
    return [*performed, _joined(steps)], stage.events[: steps[-1].events]


def _until_broken(stage: Stage, command: str) -> tuple[str, int]:
    """
    Shorten the last *command* to the part that breaks an invariant.

    Also return the number of events at that point.
    """
    last = stage.steps_taken[-1].line
    began = next((step.events for step in reversed(stage.steps_taken) if step.line < last), 0)
    broken_at = next(
        number
        for number, event in enumerate(stage.events)
        if number >= began and event.kind == "violated"
    )
    parts = [step for step in stage.steps_taken if step.line == last and not step.whole]
    needed = sum(part.events <= broken_at for part in parts) + 1
    if needed >= len(parts):
        return command, len(stage.events)
    return _joined(parts[:needed]), parts[needed - 1].events


def _joined(parts: Sequence[Step]) -> str:
    """Join the *parts* of a command into one."""
    verb = parts[0].command.partition(" ")[0]
    if verb == "steps":
        return f"steps {len(parts)}"
    return f"{verb} {', '.join(part.command.removeprefix(f'{verb} ') for part in parts)}"
