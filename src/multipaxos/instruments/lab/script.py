"""Read a script of the lab into its commands and their captions."""

from dataclasses import dataclass

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.simulation.scenario import command_of, script_in

LINES_MAX = 2_000
LINE_LENGTH_MAX = 2_000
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
