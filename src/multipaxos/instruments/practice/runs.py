"""
Play lab scripts with a solution, up to the point where it does harm.

However a mistake was found, it is replayed here on the real servers, as the lab will play it.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from multipaxos.instruments.invariants.names import HARMS
from multipaxos.instruments.practice.exercise import Run
from multipaxos.instruments.practice.solution import SolutionError
from multipaxos.instruments.simulation.clock import TooManyStepsError
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.scenario import command_of
from multipaxos.instruments.simulation.stage import BadCommandError, Stage
from multipaxos.instruments.simulation.stage.cut import cut
from multipaxos.trace import TraceEvent

EXPECT = "expect"
EVENTS_MAX = 5_000
SHOWN_EVENTS = 100
"""So much of an endless command is shown."""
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
    _play(harm.commands, Run(script="", hint=harm.hint))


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
        began = len(stage.events) if stage.begun else 0
        is_endless = False
        try:
            stage.perform(command)
        except NoSuchMessageError:
            break
        except TooManyStepsError:
            is_endless = True
        except SolutionError:
            raise
        except BadCommandError:
            if not command.startswith(EXPECT):
                raise
            return harm or _harm(run, run.otherwise, performed, stage, len(stage.events))
        kinds = [event.kind for event in stage.events] if stage.begun else []
        if "violated" in kinds[began:]:
            # One violation may lead to another that is more telling.
            broken_at = kinds.index("violated", began)
            harm = _harm(run, broken_on(stage), performed, stage, broken_at + 1)
        if is_endless:
            return harm or _harm(run, ENDLESS, performed, stage, began + SHOWN_EVENTS)
        performed.append(command)
    return harm


def _check_length(stage: Stage) -> None:
    if len(stage.events) > EVENTS_MAX:
        raise TooManyStepsError("it has more events than any healthy run")


def _harm(run: Run, what: str, performed: Sequence[str], stage: Stage, events: int) -> Harm:
    """Return the lines *performed*, and as much of the next command as leads to *events* events."""
    beginning = cut(stage, events)
    commands = [*performed, *beginning.commands[len(stage.performed) - 1 :]]
    kept = [command for command in commands if not command.startswith(EXPECT)]
    return Harm(what=what, hint=run.hint, commands=kept, events=stage.events[: beginning.events])
