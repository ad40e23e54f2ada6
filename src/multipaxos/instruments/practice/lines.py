"""Finds the lines of a solution that gave an answer."""

import ast
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from multipaxos.instruments.practice.solution import Solution

SHOWN_MAX = 4


def last_statements(solution: Solution, call: Callable[[], object]) -> dict[int, str]:
    """
    Return the last statements of *solution* that *call* executes: their text, by line number.

    They come from the last function that it asks, or from both if it asks just two.
    """
    asked: list[list[int]] = []
    starts = _statement_starts(solution.source)

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if frame.f_code.co_filename != solution.filename:
            return None
        if event == "call" and frame.f_back and frame.f_back.f_code is Solution.ask.__code__:
            asked.append([])
        elif event == "line" and asked and frame.f_lineno in starts:
            asked[-1].append(starts[frame.f_lineno])
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(before)
    executed = [line for lines in (asked[-1:] if asked[2:] else asked) for line in lines]
    newest = list(dict.fromkeys(reversed(executed)))[:SHOWN_MAX]
    texts = solution.source.split("\n")
    return {number: texts[number - 1] for number in sorted(newest)}


def _statement_starts(source: str) -> dict[int, int]:
    """Return, for each line, the first line of the innermost statement that it belongs to."""
    starts = {}
    for node in ast.walk(ast.parse(source)):  # Outer statements come first.
        if isinstance(node, ast.stmt):
            for line in range(node.lineno, (node.end_lineno or node.lineno) + 1):
                starts[line] = node.lineno
    return starts
