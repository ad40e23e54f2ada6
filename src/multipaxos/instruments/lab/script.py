"""Parse a simulation script into its commands and their captions."""

from dataclasses import dataclass

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.simulation.scenario import extract_script, strip_comment

LINES_MAX = 2_000
LINE_LENGTH_MAX = 2_000
CLEANUP_MARKER = "  # offstage"
"""Marks a command that drops irrelevant messages. The diagram treats them as background traffic."""
MOVE_MARKER = "  # by hand"
"""Marks a command with which a user has changed a run. The captions are not true beyond it."""
REMAINDER_MARKER = "  # the remaining time"
"""Marks the command that lets a changed run last as long as the original."""


class ScriptError(MultipaxosError, ValueError):
    """A script cannot be run; the message names the line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptLine:
    """One command of a script. *number* counts from 1, and *caption* is the comment above it."""

    number: int = 0
    command: str
    caption: str = ""


def parse_script(script: str) -> tuple[ScriptLine, ...]:
    """Return the commands of *script*, ignoring any expected output. Raises ScriptError."""
    if len(script) > LINES_MAX * LINE_LENGTH_MAX:
        raise ScriptError(f"a script has at most {LINES_MAX * LINE_LENGTH_MAX:,} characters")
    source_lines = extract_script(script).splitlines()
    if len(source_lines) > LINES_MAX:
        raise ScriptError(
            f"a script has at most {LINES_MAX:,} lines, and this one {len(source_lines):,}"
        )
    lines: list[ScriptLine] = []
    comments: list[str] = []
    for number, text in enumerate(source_lines, start=1):
        if len(text) > LINE_LENGTH_MAX:
            raise ScriptError(f"line {number}: a line has at most {LINE_LENGTH_MAX:,} characters")
        command = strip_comment(text)
        if command:
            lines.append(ScriptLine(number=number, command=command, caption=" ".join(comments)))
            comments = []
        elif text.startswith("#") and (lines or not _is_in_header_comment(source_lines, number)):
            comments.append(text.lstrip("#").strip())
    return tuple(lines)


def _is_in_header_comment(source_lines: list[str], number: int) -> bool:
    """Return whether line *number* is in the opening comment, which describes the whole script."""
    return all(text.startswith("#") for text in source_lines[:number])
