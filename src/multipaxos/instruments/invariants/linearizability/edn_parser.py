"""Parses the subset of EDN that Jepsen and Knossos use for their histories."""

import json
import re
from collections.abc import Iterator
from typing import Any

from multipaxos.instruments.invariants.linearizability.operation import BadHistoryError

DEPTH_MAX = 50

_TOKEN = re.compile(
    r'[\s,]+|;[^\n]*|(?P<text>"(?:[^"\\]|\\.)*")|(?P<open>\#\{|[\[({])|(?P<close>[\])}])'
    r'|(?P<skip>\#_)|(?P<tag>\#[\w.\-/]+)|(?P<word>[^\s,"\[\](){};]+)',
    re.DOTALL,
)
_CLOSING_BRACKETS = {"[": "]", "(": ")", "{": "}", "#{": "}"}
_LITERALS = {"nil": None, "true": True, "false": False}


class Keyword(str):
    """A keyword without its colon, or a symbol, as opposed to a string."""

    __slots__ = ()


def parse_edn(text: str) -> Iterator[tuple[int, Any]]:
    """
    Yield the values in *text*, each with its line number, from 1. Raises BadHistoryError.

    Maps become dictionaries with string keys, and other collections become lists. Tags are
    ignored, and so is a value after ``#_``.
    """
    # For each open bracket: the bracket, its line, and the items so far.
    open_brackets: list[tuple[str, int, list[Any]]] = []
    skipped = [0]  # The number of values still to skip in each open bracket.
    for line, kind, token in _tokens(text):
        start_line = line
        match kind:
            case "open":
                if len(open_brackets) == DEPTH_MAX:
                    raise BadHistoryError(f"line {line}: more than {DEPTH_MAX} brackets are open")
                open_brackets.append((token, line, []))
                skipped.append(0)
                continue
            case "skip":
                skipped[-1] += 1
                continue
            case "close":
                if not open_brackets or _CLOSING_BRACKETS[open_brackets[-1][0]] != token:
                    raise BadHistoryError(f"line {line}: {token} closes nothing")
                bracket, start_line, items = open_brackets.pop()
                skipped.pop()
                value = _parse_map(items, start_line) if bracket == "{" else items
            case _:
                value = _parse_atom(token, line)
        if skipped[-1] > 0:
            skipped[-1] -= 1
        elif open_brackets:
            _, _, items = open_brackets[-1]
            items.append(value)
        else:
            yield start_line, value
    if open_brackets:
        bracket, start_line, _ = open_brackets[-1]
        raise BadHistoryError(f"line {start_line}: {bracket} is never closed")


def _tokens(text: str) -> Iterator[tuple[int, str, str]]:
    """Yield the tokens of *text* as (line, kind, text), skipping spaces, comments and tags."""
    line = 1
    offset = 0
    while offset < len(text):
        token = _TOKEN.match(text, offset)
        if token is None:
            raise BadHistoryError(f"line {line}: a string is never closed")
        if token.lastgroup not in (None, "tag"):
            yield line, str(token.lastgroup), token[0]
        line += token[0].count("\n")
        offset = token.end()


def _parse_map(items: list[Any], line: int) -> dict[str, Any]:
    keys = items[::2]
    values = items[1::2]
    if len(keys) != len(values):
        raise BadHistoryError(f"line {line}: a map has a key without a value")
    return {str(key): value for key, value in zip(keys, values, strict=True)}


def _parse_atom(token: str, line: int) -> Any:
    if token.startswith('"'):
        try:
            return json.loads(token, strict=False)
        except ValueError as error:
            raise BadHistoryError(f"line {line}: {token[:40]} is not a valid string") from error
    if token in _LITERALS:
        return _LITERALS[token]
    if re.fullmatch(r"[+-]?[0-9]{1,999}N?", token):
        return int(token.removesuffix("N"))
    return Keyword(token.removeprefix(":"))
