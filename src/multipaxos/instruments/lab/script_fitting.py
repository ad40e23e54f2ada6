"""Fit a script to changed settings: with a bug, say, a message that it names may never be sent."""

from collections import deque
from typing import NamedTuple

from multipaxos.instruments.lab.script import ScriptError, ScriptLine, parse_script
from multipaxos.instruments.lab.script_runner import execute_line, limited_stage
from multipaxos.instruments.simulation.clock import TooManyStepsError
from multipaxos.instruments.simulation.scenario import extract_script
from multipaxos.instruments.simulation.stage import Stage

MISFIT_PREFIX = "  # does not fit: "
"""Turns a command into a comment. It is indented, so that it does not become a caption."""
LIST_VERBS = ("deliver", "drop", "duplicate")
"""The commands that take a list of messages."""
DELIVER_ALL = "deliver all"


class FittedScript(NamedTuple):
    """A *script* that plays, and *remarks* on what was left out of it."""

    script: str
    remarks: list[str]


class _EndlessDeliveryError(Exception):
    """The servers never stop sending messages."""


def fit_script(script: str, *, original: str) -> FittedScript:
    """
    Comment out the commands of *script* that fail, and then deliver the messages that are left.

    *original* is the script before its settings were changed. Raises ScriptError if the settings
    are invalid, if the run is too long, or if a command fails that *original* does not have.
    """
    original_commands = {line.command for line in parse_script(original.replace(MISFIT_PREFIX, ""))}
    texts = extract_script(script).splitlines()
    stage = limited_stage()
    misfits: list[str] = []
    remaining = deque(parse_script(script))
    try:
        while remaining:
            line = remaining[0]
            if line.command not in original_commands:
                # The user has just typed it, and must learn what is wrong with it.
                execute_line(stage, remaining.popleft())
                continue
            fits = [(part, _try(stage, line.number, part)) for part in _split_list(line.command)]
            if failed := [part for part, is_fit in fits if not is_fit]:
                misfits += failed
                parts = [part if is_fit else MISFIT_PREFIX + part for part, is_fit in fits]
                texts[line.number - 1] = "\n".join(parts)
            remaining.popleft()
        if misfits and stage.delivery.held and _try(stage, len(texts), DELIVER_ALL):
            texts.append(DELIVER_ALL)
    except _EndlessDeliveryError:
        for line in remaining:
            misfits.append(line.command)
            texts[line.number - 1] = MISFIT_PREFIX + line.command
    if not misfits:
        return FittedScript(script, [])
    return FittedScript("\n".join([*texts, ""]), [_remark(script, first_misfit=misfits[0])])


def _remark(script: str, *, first_misfit: str) -> str:
    """Say that commands of *script* were left out, and how to see the effect of its bug, if any."""
    remark = (
        f"The script does not fit these settings, first at “{first_misfit}”. "
        "The run leaves out what does not fit."
    )
    if any(line.command.startswith("bug ") for line in parse_script(script)):
        remark += " To see what the bug can break, press “Try every order of events”."
    return remark


def _split_list(command: str) -> list[str]:
    """Return one command for each message that *command* lists."""
    verb, _, rest = command.partition(" ")
    if verb not in LIST_VERBS:
        return [command]
    return [f"{verb} {selector.strip()}" for selector in rest.split(",")]


def _try(stage: Stage, line_number: int, command: str) -> bool:
    """Execute *command*, and return whether it fits."""
    try:
        execute_line(stage, ScriptLine(number=line_number, command=command))
    except ScriptError as error:
        if stage.begun and command == DELIVER_ALL:
            raise _EndlessDeliveryError from error
        if not stage.begun or isinstance(error.__cause__, TooManyStepsError):
            raise
        return False
    return True
