"""
Implements ``cjson.decode`` for Lua scripts. It pauses on long texts, so that clients are served.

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

from multipaxos.machines.chunking import CHUNK_CHARACTERS
from multipaxos.machines.keyspace.cost import raise_if_abandoned
from multipaxos.runtime.scripting.lenient_json import parse_leniently

ENCODING = "latin-1"
JSON_ITEMS_MAX = 2**20
JSON_BYTES_MAX = 32 * 2**20
"""
The longest JSON text that a script may decode.

The length is limited because no other thread can run while Python's C scanner parses the text.
"""
C_SCANNER_KEYS_MAX = 2**17
"""
The most object keys that a JSON text may have and still be parsed by Python's fast C scanner.

A text with more keys goes to the slower pure-Python scanner, which lets other threads run.
"""
PAUSE_SECONDS = 0.01
"""How long to sleep between passes over a long JSON text, so that the server can answer clients."""

_TRAILING_ESCAPE = re.compile(rb"(\\u[dD][89abAB]..)?(\\.{0,4})?\Z")
"""
Matches an incomplete escape at the end of a chunk of JSON, which the next chunk continues.

That includes the first half of a surrogate pair.
"""
_SURROGATE_PAIR_BYTES = len(rb"\ud83d\ude00")
_NON_ASCII_ESCAPE = rb"\\u(?!00[0-7])\w\w\w\w"
_NON_ASCII_ESCAPES = re.compile(b"(%b(?:%b)*)" % (_NON_ASCII_ESCAPE, _NON_ASCII_ESCAPE))
_BACKSLASH = rb"\\"
_UNICODE_BACKSLASH = rb"\u005c"


class JsonTooLargeError(Exception):
    """The JSON is too long, or has too many items."""


def parse_json(text: bytes, *, allows_invalid_numbers: bool = True) -> object:
    """
    Parse the JSON *text* as cjson does, or raise InvalidJsonError or JsonTooLargeError.

    *allows_invalid_numbers* is cjson's option to accept NaN, infinity and hexadecimal numbers.
    """
    with suppress(ValueError):
        return _parse_strictly(text)
    return parse_leniently(text, _parse_strictly, allows_invalid_numbers=allows_invalid_numbers)


def _parse_strictly(text: bytes) -> object:
    """Parse *text* with Python's parser; raise ValueError unless it is standard JSON."""
    if len(text) > JSON_BYTES_MAX:
        message = f"Found more than {JSON_BYTES_MAX} bytes"
        raise JsonTooLargeError(message)
    if len(text) <= JSON_ITEMS_MAX:
        return _QUICK_DECODER.decode(_decode_latin1(text))
    # Estimate the number of items by counting commas and opening brackets. Counting them in the
    # whole text is quick, but includes those inside strings. Only if that count exceeds the limit
    # do we count again, skipping the strings.
    if (
        _count(_chunks(text), b",[{") > JSON_ITEMS_MAX
        and _count(_chunks_without_strings(text), b",[{") > JSON_ITEMS_MAX
    ):
        message = "Found too many items"
        raise JsonTooLargeError(message)
    decoder: Any = _decoder(parse_int=_parse_number, parse_float=_parse_number)
    if _count(_chunks(text), b":") > C_SCANNER_KEYS_MAX:
        decoder.scan_once = scanner.py_make_scanner(decoder)  # type: ignore[attr-defined]
    characters = _decode_latin1(text)
    time.sleep(PAUSE_SECONDS)
    parsed = decoder.decode(characters)
    time.sleep(PAUSE_SECONDS)
    return parsed


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(name)


_decoder = partial(json.JSONDecoder, parse_constant=_refuse_constant, strict=False)
_QUICK_DECODER = _decoder(parse_int=float)


def _parse_number(text: str) -> float:
    """
    Convert a number for the JSON parser.

    This wrapper exists because calling a Python function lets other threads run, while calling
    ``float`` directly does not.
    """
    return float(text)


def _count(chunks: Iterator[bytes], symbols: bytes) -> int:
    return sum(chunk.count(symbol) for chunk in chunks for symbol in symbols)


def _chunks(text: bytes) -> Iterator[bytes]:
    for start in range(0, len(text), CHUNK_CHARACTERS):
        raise_if_abandoned()  # Abort if the script was stopped.
        yield text[start : start + CHUNK_CHARACTERS]


def _escape_aligned_chunks(text: bytes) -> Iterator[bytes]:
    """
    Yield *text* in chunks that never end inside an escape.

    An escaped backslash is rewritten as a Unicode escape, so that every backslash in a chunk begins
    an escape.
    """
    rest = b""
    for next_chunk in _chunks(text):
        chunk = (rest + next_chunk).replace(_BACKSLASH, _UNICODE_BACKSLASH)
        trailing_escape = next(_TRAILING_ESCAPE.finditer(chunk, len(chunk) - _SURROGATE_PAIR_BYTES))
        yield chunk[: trailing_escape.start()]
        rest = trailing_escape[0]
    yield rest


def _chunks_without_strings(text: bytes) -> Iterator[bytes]:
    quotes = 0
    for chunk in _escape_aligned_chunks(text):
        parts = chunk.replace(rb"\"", b"").split(b'"')
        # Parts alternate between outside and inside a string. Keep the parts outside.
        yield b"".join(parts[quotes % 2 :: 2])
        quotes += len(parts) - 1


def _decode_latin1(text: bytes) -> str:
    """Decode *text* as Latin-1, after replacing non-ASCII Unicode escapes with UTF-8 bytes."""
    if 0 in text:
        raise ValueError("a zero byte ends the text for cjson")
    if len(text) <= CHUNK_CHARACTERS and rb"\u" not in text:
        return text.decode(ENCODING)
    return "".join(map(_unescape, _escape_aligned_chunks(text)))


def _unescape(chunk: bytes) -> str:
    parts = _NON_ASCII_ESCAPES.split(chunk)
    # The odd parts are the escapes. Decode them all in one call, separated by spaces.
    if escapes := b" ".join(parts[1::2]):
        parts[1::2] = json.loads(b'"%b"' % escapes).encode().split(b" ")
    return b"".join(parts).replace(_UNICODE_BACKSLASH, _BACKSLASH).decode(ENCODING)
