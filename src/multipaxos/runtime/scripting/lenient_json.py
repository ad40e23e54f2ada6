"""
Parses JSON that Python refuses but Redis' cjson may accept, such as ``007`` or ``-inf``.

It reads one token at a time, which is slow, so it is used only after Python's parser has failed.
Its error messages are those of cjson, and do not depend on the version of Python.
"""

import re
from collections.abc import Callable, Iterator
from math import inf
from typing import NamedTuple, NoReturn

from multipaxos.machines.keyspace.cost import raise_if_abandoned

_PUNCTUATION = {
    b"{": "T_OBJ_BEGIN",
    b"}": "T_OBJ_END",
    b"[": "T_ARR_BEGIN",
    b"]": "T_ARR_END",
    b":": "T_COLON",
    b",": "T_COMMA",
    b"": "T_END",
    b"\0": "T_END",
}
_LITERALS = {
    b"true": ("T_BOOLEAN", True),
    b"false": ("T_BOOLEAN", False),
    b"null": ("T_NULL", None),
}
_SCALAR_TOKENS = "T_STRING", "T_NUMBER", "T_BOOLEAN", "T_NULL"

_SPACE = re.compile(rb"[ \t\n\r]*+")
_LITERAL = re.compile(b"|".join(_LITERALS))
_STRING_CHUNK = re.compile(
    rb'(?:[^"\\\0]+|\\["\\/bfnrt]'
    rb"|\\u(?i:(?!d[89a-f])[0-9a-f]{4}|d[89ab][0-9a-f]{2}(?-i:\\u)d[c-f][0-9a-f]{2})){1,1000}"
)
"""
Matches a valid chunk of a JSON string.

A chunk has at most 1,000 escapes, because the regular expression engine needs memory for each.
"""
_NUMBER = re.compile(
    rb"[-+]?(?:(?P<hexadecimal>0x(?:[0-9a-f]++\.?[0-9a-f]*+|\.[0-9a-f]++)(?:p[-+]?[0-9]++)?)"
    rb"|(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[-+]?[0-9]++)?|inf(?:inity)?|nan(?:\(\w*+\))?)",
    re.IGNORECASE,
)
"""Matches every number that C's ``strtod`` accepts, since cjson parses numbers with ``strtod``."""
_INVALID_NUMBER = re.compile(rb"\+|-?(?:0[x0-9]|inf|nan)", re.IGNORECASE)
"""
Matches the start of a number that cjson accepts only with its setting ``decode_invalid_numbers``.
"""
_VALID_NUMBER = re.compile(rb"[-0-9]")


class InvalidJsonError(Exception):
    """The text is not valid JSON, even for cjson. The script gets the message as its error."""


class _Token(NamedTuple):
    kind: str
    """The token's name in cjson's error messages; for an invalid token, what is wrong with it."""
    begin: int
    end: int = 0
    value: object = None


def parse_leniently(
    text: bytes, decode_string: Callable[[bytes], object], *, allows_invalid_numbers: bool
) -> object:
    """Parse *text*, or raise InvalidJsonError. *decode_string* decodes one valid JSON string."""
    if len(text) > 1 and 0 in text[:2]:
        raise InvalidJsonError("JSON parser does not support UTF-16 or UTF-32")

    def tokens() -> Iterator[_Token]:
        end = 0
        while True:
            raise_if_abandoned()  # Abort if the script was stopped.
            begin = next(_SPACE.finditer(text, end)).end()
            if text.startswith(b'"', begin):
                token = _string_token(text, begin, decode_string)
            else:
                token = _other_token(text, begin, allows_invalid_numbers=allows_invalid_numbers)
            end = token.end
            yield token

    remaining = tokens()
    value = _parse_value(next(remaining), remaining)
    _expect(next(remaining), "T_END", "the end")
    return value


def _string_token(text: bytes, begin: int, decode_string: Callable[[bytes], object]) -> _Token:
    end = begin + 1
    while chunk := _STRING_CHUNK.match(text, end):
        end = chunk.end()
    if text.startswith(b'"', end):
        return _Token("T_STRING", begin, end + 1, decode_string(text[begin : end + 1]))
    if text.startswith(rb"\u", end):
        return _Token("invalid unicode escape code", end)
    if text.startswith(b"\\", end):
        return _Token("invalid escape code", end)
    return _Token("unexpected end of string", end)


def _other_token(text: bytes, begin: int, *, allows_invalid_numbers: bool) -> _Token:
    if kind := _PUNCTUATION.get(text[begin : begin + 1]):
        return _Token(kind, begin, begin + 1)
    if literal := _LITERAL.match(text, begin):
        kind, value = _LITERALS[literal[0]]
        return _Token(kind, begin, literal.end(), value)
    is_invalid = _INVALID_NUMBER.match(text, begin)
    if not (_VALID_NUMBER.match(text, begin) or (is_invalid and allows_invalid_numbers)):
        return _Token("invalid token", begin)
    number = _NUMBER.match(text, begin)
    if number is None or (is_invalid and not allows_invalid_numbers):
        return _Token("invalid number", begin)
    return _Token("T_NUMBER", begin, number.end(), _parse_number(number))


def _parse_number(number: re.Match[bytes]) -> float:
    digits = number[0].partition(b"(")[0].decode()  # Drop the payload of "nan(...)".
    try:
        return float.fromhex(digits) if number["hexadecimal"] else float(digits)
    except OverflowError:
        return -inf if digits.startswith("-") else inf


def _parse_value(first: _Token, remaining: Iterator[_Token]) -> object:
    """Parse the value that starts with the token *first* and continues in *remaining*."""
    if first.kind == "T_ARR_BEGIN":
        return [_parse_value(token, remaining) for token in _items(remaining, "T_ARR_END", "array")]
    if first.kind == "T_OBJ_BEGIN":
        pairs = {}
        for key in _items(remaining, "T_OBJ_END", "object"):
            _expect(key, "T_STRING", "object key string")
            _expect(next(remaining), "T_COLON", "colon")
            pairs[key.value] = _parse_value(next(remaining), remaining)
        return pairs
    if first.kind not in _SCALAR_TOKENS:
        _raise_unexpected(first, "value")
    return first.value


def _items(remaining: Iterator[_Token], closing: str, name: str) -> Iterator[_Token]:
    """
    Yield the first token of each item of an array or an object.

    The caller must consume the rest of each item from *remaining* before it requests the next item.
    """
    token = next(remaining)
    if token.kind == closing:
        return
    yield token
    while (token := next(remaining)).kind != closing:
        _expect(token, "T_COMMA", f"comma or {name} end")
        yield next(remaining)


def _expect(token: _Token, kind: str, expected: str) -> None:
    if token.kind != kind:
        _raise_unexpected(token, expected)


def _raise_unexpected(token: _Token, expected: str) -> NoReturn:
    raise InvalidJsonError(
        f"Expected {expected} but found {token.kind} at character {token.begin + 1}"
    )
