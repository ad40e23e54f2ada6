"""Splits a line of our interactive Redis shell into words, with quotes and escapes."""

import re
from itertools import groupby

from multipaxos.cli.framework.entry_point import BadInputError

_TOKEN = re.compile(
    r"""
    (?P<blank>[ \t\r\n\f\v]+)
    | '(?P<literal>[^']*)'
    | "(?P<escaped>(?:[^"\\]|\\.)*)"
    | (?P<bare>[^ \t\r\n\f\v'"]+)
    | (?P<unclosed>['"])
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(
    r"\\(?:x(?P<x>[0-9a-fA-F]{2})|u(?P<u>[0-9a-fA-F]{4})|U(?P<U>[0-9a-fA-F]{8})|(?P<character>.))",
    re.DOTALL,
)
_ESCAPED_CHARACTERS = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"', "'": "'"}
CODE_POINT_MAX = 0x10FFFF


def split_line(line: str) -> list[str]:
    r"""
    Return the whitespace-separated words of *line*.

    In 'single quotes' every character stands for itself. In "double quotes" a backslash begins an
    escape: ``\n``, ``\r``, ``\t``, ``\"``, ``\\``, or a character by its number: ``\x1b``,
    ``\u20ac``, ``\U0001f600``. Outside quotes a backslash stands for itself.

    >>> split_line(r'SET motto "a \"b\"" and\more')
    ['SET', 'motto', 'a "b"', 'and\\more']

    Raises BadInputError if a quote is not closed, or an escape is unknown.
    """
    groups = groupby(_TOKEN.finditer(line), lambda token: token["blank"] is None)
    return ["".join(map(_unquote, tokens)) for is_word, tokens in groups if is_word]


def _unquote(token: re.Match[str]) -> str:
    if quote := token["unclosed"]:
        other = "double" if quote == "'" else "single"
        raise BadInputError(
            f"The quote {quote} is not closed. If it belongs to a word, put the word in {other} "
            "quotes."
        )
    return token["bare"] or token["literal"] or _ESCAPE.sub(_unescape, token["escaped"] or "")


def _unescape(escape: re.Match[str]) -> str:
    digits = escape["x"] or escape["u"] or escape["U"]
    if digits and int(digits, 16) <= CODE_POINT_MAX:
        return chr(int(digits, 16))
    if escape["character"] in _ESCAPED_CHARACTERS:
        return _ESCAPED_CHARACTERS[escape["character"]]
    raise BadInputError(f"Unknown escape {escape[0]} in double quotes: write \\\\ for a backslash.")
