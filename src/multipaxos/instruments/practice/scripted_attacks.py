"""
Runs scripted failure scenarios against a student's solution, up to the point where it fails.

However a bug was found, its script is replayed here on a ``Stage``: a simulated cluster that runs
the real server code. The lab runs scripts in the same way.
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
"""The script command that asserts an outcome."""
EVENTS_MAX = 5_000
LIVELOCK_EVENTS_SHOWN = 100
"""How many events to show of a command that never finishes."""
LIVELOCK_DESCRIPTION = "the servers never come to rest, and flood each other with messages"


@dataclass(frozen=True, slots=True, kw_only=True)
class FailingRun:
    """
    A run that exposes a bug in the solution.

    *description* says what happened, and *hint* where to look. *commands* reproduce the run up to
    the failure, and *events* is its trace.
    """

    description: str
    hint: str
    commands: Sequence[str]
    events: Sequence[TraceEvent]


def run_scripted_attack(setup_lines: Sequence[str], attack: Run) -> FailingRun | None:
    """Run the scenario *attack* with each of its seeds; return the shortest failing run, if any."""
    failing_runs = []
    for seed in range(attack.seeds):
        lines = list(setup_lines)
        if attack.seeds > 1:
            lines.append(f"seed {seed}")
        failing_run = _run_script(lines, attack)
        if failing_run is not None:
            failing_runs.append(failing_run)
    return min(failing_runs, key=lambda failing_run: len(failing_run.events), default=None)


def replay(failing_run: FailingRun) -> None:
    """Run the script of *failing_run* again."""
    _run_script(failing_run.commands, Run(script="", hint=failing_run.hint))


def describe_last_violation(stage: Stage) -> str:
    """Describe the last invariant violation on *stage*; return "" if there was none."""
    violated_names = [violation.name for violation in stage.cluster.violations.values()]
    return CONSEQUENCES[violated_names[-1]] if violated_names else ""


def _run_script(setup_lines: Sequence[str], attack: Run) -> FailingRun | None:
    # A tolerant stage records invariant violations instead of raising them.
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
            break  # The script delivers a message that this solution has not sent.
        except TooManyStepsError:
            is_livelock = True
        except SolutionError:
            raise
        except BadCommandError:
            if not command.startswith(EXPECT):
                raise
            unmet_expectation = attack.otherwise
            return failing_run or _make_failing_run(
                attack, unmet_expectation, performed, stage, len(stage.events)
            )
        kinds = [event.kind for event in stage.events] if stage.begun else []
        if "violated" in kinds[first_event:]:
            # Keep running, because this violation may lead to a more instructive one.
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
    """Build a run from the lines *performed* and the next command, cut at *event_count* events."""
    prefix = truncate_script(stage, event_count)
    last_command_index = len(stage.performed) - 1
    commands = [*performed, *prefix.commands[last_command_index:]]
    actions = [command for command in commands if not command.startswith(EXPECT)]
    return FailingRun(
        description=description,
        hint=attack.hint,
        commands=actions,
        events=stage.events[: prefix.events],
    )
