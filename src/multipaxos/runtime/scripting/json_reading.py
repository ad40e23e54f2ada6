"""
Parses JSON for ``cjson.decode``, pausing on long texts so that the server can answer its clients.

Lua's strings are bytes, so the JSON is decoded as Latin-1, with one character for each byte. If it
were decoded as UTF-8, a single emoji would make Python use four bytes for every character.
"""

import json
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from json import scanner
from typing import Any, NoReturn

from multipaxos.machines.keyspace.work import end_if_abandoned
from multipaxos.machines.pieces import PIECE_CHARACTERS
from multipaxos.runtime.scripting.lenient_json import parsed_leniently

ENCODING = "latin-1"
JSON_ITEMS_MAX = 2**20
JSON_BYTES_MAX = 32 * 2**20
"""
The longest JSON text that a script may decode.

The length is limited because no other thread can run while Python's C scanner parses the text.
"""
KEYS_AT_ONCE = 2**17
"""
The most object keys that a JSON text may have and still be parsed by Python's fast C scanner.

A text with more keys goes to the slower pure-Python scanner, which lets other threads run.
"""
PAUSE_SECONDS = 0.01
"""How long to sleep between passes over a long JSON text, so that the server can answer clients."""

_LAST_ESCAPE = re.compile(rb"(\\u[dD][89abAB]..)?(\\.{0,4})?\Z")
"""
Matches an incomplete escape at the end of a piece of JSON, which the next piece continues.

That includes the first half of a surrogate pair.
"""
_PAIR_BYTES = len(rb"\ud83d\ude00")
_BEYOND_ASCII = rb"\\u(?!00[0-7])\w\w\w\w"
_ESCAPES_BEYOND_ASCII = re.compile(b"(%b(?:%b)*)" % (_BEYOND_ASCII, _BEYOND_ASCII))
_BACKSLASH, _BACKSLASH_BY_NUMBER = rb"\\", rb"\u005c"


class ExcessError(Exception):
    """The JSON is too long, or has too many items."""


def parsed_json(text: bytes, *, takes_invalid_numbers: bool = True) -> object:
    """Parse the JSON *text* as cjson does; raise InvalidError or ExcessError if that fails."""
    with suppress(ValueError):
        return _parsed_strictly(text)
    return parsed_leniently(text, _parsed_strictly, takes_invalid_numbers=takes_invalid_numbers)


def _parsed_strictly(text: bytes) -> object:
    """Parse *text* with Python's parser; raise ValueError unless it is standard JSON."""
    if len(text) > JSON_BYTES_MAX:
        message = f"Found more than {JSON_BYTES_MAX} bytes"
        raise ExcessError(message)
    if len(text) <= JSON_ITEMS_MAX:
        return _QUICK_DECODER.decode(_characters(text))
    # Estimate the number of items by counting commas and opening brackets. Counting them in the
    # whole text is quick, but includes those inside strings. Only if that count exceeds the limit
    # do we count again, skipping the strings.
    if all(_count(way(text), b",[{") > JSON_ITEMS_MAX for way in (_pieces, _outside_strings)):
        message = "Found too many items"
        raise ExcessError(message)
    decoder: Any = _decoder(parse_int=_number, parse_float=_number)
    if _count(_pieces(text), b":") > KEYS_AT_ONCE:
        decoder.scan_once = scanner.py_make_scanner(decoder)  # type: ignore[attr-defined]
    characters = _characters(text)
    time.sleep(PAUSE_SECONDS)
    parsed = decoder.decode(characters)
    time.sleep(PAUSE_SECONDS)
    return parsed


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(name)


_decoder = partial(json.JSONDecoder, parse_constant=_refuse_constant, strict=False)
_QUICK_DECODER = _decoder(parse_int=float)


def _number(text: str) -> float:
    """
    Convert a number for the JSON parser.

    This wrapper exists because calling a Python function lets other threads run, while calling
    ``float`` directly does not.
    """
    return float(text)


def _count(pieces: Iterator[bytes], marks: bytes) -> int:
    return sum(piece.count(mark) for piece in pieces for mark in marks)


def _pieces(text: bytes) -> Iterator[bytes]:
    for start in range(0, len(text), PIECE_CHARACTERS):
        end_if_abandoned()
        yield text[start : start + PIECE_CHARACTERS]


def _with_whole_escapes(text: bytes) -> Iterator[bytes]:
    """
    Yield *text* in pieces that never end inside an escape.

    An escaped backslash is rewritten as a Unicode escape, so that every backslash in a piece begins
    an escape.
    """
    rest = b""
    for more in _pieces(text):
        piece = (rest + more).replace(_BACKSLASH, _BACKSLASH_BY_NUMBER)
        last = next(_LAST_ESCAPE.finditer(piece, len(piece) - _PAIR_BYTES))
        yield piece[: last.start()]
        rest = last[0]
    yield rest


def _outside_strings(text: bytes) -> Iterator[bytes]:
    quotes = 0
    for piece in _with_whole_escapes(text):
        parts = piece.replace(rb"\"", b"").split(b'"')
        yield b"".join(parts[quotes % 2 :: 2])
        quotes += len(parts) - 1


def _characters(text: bytes) -> str:
    """Decode *text* as Latin-1, after replacing non-ASCII Unicode escapes with UTF-8 bytes."""
    if 0 in text:
        raise ValueError("a zero byte ends the text for cjson")
    if len(text) <= PIECE_CHARACTERS and rb"\u" not in text:
        return text.decode(ENCODING)
    return "".join(map(_unescaped, _with_whole_escapes(text)))


def _unescaped(piece: bytes) -> str:
    parts = _ESCAPES_BEYOND_ASCII.split(piece)
    if escapes := b" ".join(parts[1::2]):
        parts[1::2] = json.loads(b'"%b"' % escapes).encode().split(b" ")
    return b"".join(parts).replace(_BACKSLASH_BY_NUMBER, _BACKSLASH).decode(ENCODING)
