"""
Truncates a scenario script at one instant of its run, so that it can continue differently.

The script has run on a ``Stage``, which records each step. A step is the smallest part of a command
after which a run can be cut, such as the delivery of one message.
"""

from dataclasses import dataclass

from multipaxos.instruments.simulation.stage.base import StageBase, Step


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptPrefix:
    """The *commands* with which a run begins, and how many *events* its trace has after them."""

    commands: tuple[str, ...]
    events: int


def truncate_script(stage: StageBase, events: int) -> ScriptPrefix:
    """
    Return the beginning of the script, with enough commands to produce *events* trace events.

    The cut is made after the first step at which the trace has at least that many events. If that
    step is in the middle of a command, the command is replaced by its steps up to the cut.

    If *events* is at least the length of the trace, the whole script is returned, because its last
    commands may have effects that add no event, such as holding messages back or arming a crash.
    """
    last = next((step for step in stage.steps_taken if step.events >= events), None)
    if last is None or events >= len(stage.events):
        return ScriptPrefix(commands=tuple(stage.performed), events=len(stage.events))
    if _ends_its_command(stage, last):
        return ScriptPrefix(commands=tuple(stage.performed[: last.line + 1]), events=last.events)
    steps_until_cut = stage.steps_taken[: stage.steps_taken.index(last) + 1]
    step_commands = [step.command for step in steps_until_cut if step.line == last.line]
    commands = (*stage.performed[: last.line], *_merge_steps(step_commands))
    return ScriptPrefix(commands=commands, events=last.events)


def _ends_its_command(stage: StageBase, step: Step) -> bool:
    # A ``whole`` record marks the end of the command whose index in the script is ``line``.
    return any(
        other.whole and other.line == step.line and other.events == step.events
        for other in stage.steps_taken
    )


def _merge_steps(step_commands: list[str]) -> list[str]:
    """If each command just advances the simulator by one step, merge them into ``steps N``."""
    if all(command == "steps 1" for command in step_commands):
        return [f"steps {len(step_commands)}"]
    return step_commands
