"""
Play lab scripts with a solution, up to the point where it does harm.

However a mistake was found, it is replayed here on the real servers, as the lab will play it.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from multipaxos.instruments.invariants.names import CONSEQUENCES
from multipaxos.instruments.practice.exercise import Run
from multipaxos.instruments.practice.solution import SolutionError
from multipaxos.instruments.simulation.clock import TooManyStepsError
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.scenario import strip_comment
from multipaxos.instruments.simulation.stage import BadCommandError, Stage
from multipaxos.instruments.simulation.stage.truncation import truncate_script
from multipaxos.trace import TraceEvent

EXPECT = "expect"
EVENTS_MAX = 5_000
LIVELOCK_EVENTS_SHOWN = 100
"""So much of an endless command is shown."""
LIVELOCK_DESCRIPTION = "the servers never come to rest, and flood each other with messages"


@dataclass(frozen=True, slots=True, kw_only=True)
class FailingRun:
    """
    A run that shows a mistake.

    *description* says what happened, and *hint* where to look. *commands* reproduce it up to the mistake,
    and *events* is its trace.
    """

    description: str
    hint: str
    commands: Sequence[str]
    events: Sequence[TraceEvent]


def run_scripted_attack(setup_lines: Sequence[str], attack: Run) -> FailingRun | None:
    """Return the harm that is done in *attack*, the shortest of all seeds; None if there is none."""
    failing_runs = [
        failing_run
        for seed in range(attack.seeds)
        if (
            failing_run := _run_script(
                [*setup_lines, *[f"seed {seed}"] * (attack.seeds > 1)], attack
            )
        )
        is not None
    ]
    return min(failing_runs, key=lambda failing_run: len(failing_run.events), default=None)


def replay(failing_run: FailingRun) -> None:
    """Play the script of *failing_run* again, as far as it goes."""
    _run_script(failing_run.commands, Run(script="", hint=failing_run.hint))


def describe_last_violation(stage: Stage) -> str:
    """Return which invariant broke last on *stage*, in words; nothing if none did."""
    violated_names = [violation.name for violation in stage.cluster.violations.values()]
    return CONSEQUENCES[violated_names[-1]] if violated_names else ""


def _run_script(setup_lines: Sequence[str], attack: Run) -> FailingRun | None:
    stage = Stage(tolerant=True, on_step=lambda: _check_length(stage))
    performed: list[str] = []
    failing_run: FailingRun | None = None
    for line in [*setup_lines, *attack.script.strip().splitlines()]:
        command = strip_comment(line)
        if not command:
            performed.append(line)  # The lab shows a comment as the next command's caption.
            continue
        first_event = len(stage.events) if stage.begun else 0
        is_livelock = False
        try:
            stage.perform(command)
        except NoSuchMessageError:
            break
        except TooManyStepsError:
            is_livelock = True
        except SolutionError:
            raise
        except BadCommandError:
            if not command.startswith(EXPECT):
                raise
            return failing_run or _make_failing_run(
                attack, attack.otherwise, performed, stage, len(stage.events)
            )
        kinds = [event.kind for event in stage.events] if stage.begun else []
        if "violated" in kinds[first_event:]:
            # One violation may lead to another that is more telling.
            violation_index = kinds.index("violated", first_event)
            failing_run = _make_failing_run(
                attack, describe_last_violation(stage), performed, stage, violation_index + 1
            )
        if is_livelock:
            return failing_run or _make_failing_run(
                attack, LIVELOCK_DESCRIPTION, performed, stage, first_event + LIVELOCK_EVENTS_SHOWN
            )
        performed.append(command)
    return failing_run


def _check_length(stage: Stage) -> None:
    if len(stage.events) > EVENTS_MAX:
        raise TooManyStepsError("it has more events than any healthy run")


def _make_failing_run(
    attack: Run, description: str, performed: Sequence[str], stage: Stage, event_count: int
) -> FailingRun:
    """Return the lines *performed*, and as much of the next command as leads to *event_count* events."""
    prefix = truncate_script(stage, event_count)
    commands = [*performed, *prefix.commands[len(stage.performed) - 1 :]]
    actions = [command for command in commands if not command.startswith(EXPECT)]
    return FailingRun(
        description=description,
        hint=attack.hint,
        commands=actions,
        events=stage.events[: prefix.events],
    )
