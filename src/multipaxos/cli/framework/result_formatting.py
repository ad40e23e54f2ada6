"""Formats values and results for the command line as ``redis-cli`` does, without ambiguity."""

import re
from collections.abc import Sequence
from typing import Any

from multipaxos.machines.state_machine import Failure, Result
from multipaxos.trace import printable

NOT_DONE = "(not done)"
"""Shown for a conditional command whose condition did not hold."""
DONE = "OK"


def quote_string(text: str) -> str:
    r"""
    Return *text* quoted on one line, so that ``multipaxos shell`` reads it back unchanged.

    >>> print(quote_string('say "hi"\n'))
    "say \"hi\"\n"
    """
    escaped = re.sub(r'[\\"]', r"\\\g<0>", text)
    return f'"{printable(escaped)}"'


def value_lines(value: Any) -> list[str]:
    """Return the lines that show *value*, like :func:`result_lines`, but a string is not quoted."""
    return [printable(value)] if isinstance(value, str) else result_lines(value)


def result_lines(result: Result) -> list[str]:
    r"""
    Return the lines that show *result*.

    >>> print(*result_lines(("0", ("colour", None, 3))), sep="\n")
    1) "0"
    2) 1) "colour"
       2) (nil)
       3) (integer) 3
    """
    match result:
        case bool():
            return [DONE if result else NOT_DONE]
        case None:
            return ["(nil)"]
        case int():
            return [f"(integer) {result}"]
        case str():
            return [quote_string(result)]
        case Failure(text=text):
            return [f"(error) {printable(text)}"]
        case tuple():
            return _numbered_lines(result) or ["(empty list)"]


def _numbered_lines(items: Sequence[Result]) -> list[str]:
    width = len(str(len(items)))
    lines = []
    for number, item in enumerate(items, start=1):
        first, *others = result_lines(item)
        lines.append(f"{number:>{width}}) {first}")
        lines += [" " * (width + 2) + line for line in others]
    return lines
