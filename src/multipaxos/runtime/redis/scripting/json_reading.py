"""
Reads JSON for ``cjson.decode``, in steps between which the server can answer its clients.

As in Lua, a string is made of bytes, each of which is a character here. Read as UTF-8, one emoji
would make the whole text four times as large.
"""

import json
import re
import time
from collections.abc import Iterator
from json import scanner
from typing import Any

from multipaxos.machines.keyspace.work import end_if_abandoned

ENCODING = "latin-1"
JSON_ITEMS_MAX = 2**20
JSON_BYTES_MAX = 32 * 2**20
"""No other thread can run while Python parses ..."""
KEYS_AT_ONCE = 2**17
"""... unless it uses its slow scanner, as it does for more keys than this."""
PAUSE_SECONDS = 0.01
"""Between two passes over long JSON, the server gets this long to answer its clients."""

_PIECE = re.compile(
    rb"""(?: [^\\]{1,1024}
           | (?: \\u[dD][89abAB]\w\w )? \\u\w{4}  # A pair of surrogates stays together.
           | \\.?
         ){1,256}""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPES_BEYOND_ASCII = re.compile(rb"(?:\\u(?!00[0-7])[0-9a-fA-F]{4})+")
_BACKSLASH, _BACKSLASH_BY_NUMBER = rb"\\", rb"\u005c"


class ExcessError(Exception):
    """The JSON exceeds a limit."""


def parsed_json(text: bytes) -> object:
    """Return what *text* stands for; raise ValueError if it is invalid, or ExcessError."""
    if len(text) > JSON_BYTES_MAX:
        message = f"Found more than {JSON_BYTES_MAX} bytes"
        raise ExcessError(message)
    decoder: Any = json.JSONDecoder(parse_int=float, strict=False)
    if len(text) <= JSON_ITEMS_MAX:
        return decoder.decode(_characters(text))
    items = keys = 0
    for piece in _outside_strings(text):
        items += sum(map(piece.count, b",[{"))
        keys += piece.count(b":")
    if items > JSON_ITEMS_MAX:
        message = "Found too many items"
        raise ExcessError(message)
    if keys > KEYS_AT_ONCE:
        decoder.scan_once = scanner.py_make_scanner(decoder)  # type: ignore[attr-defined]
    parsed = decoder.decode("".join(map(_characters, _pieces(text))))
    time.sleep(PAUSE_SECONDS)
    return parsed


def _pieces(text: bytes) -> Iterator[bytes]:
    """Yield all of *text*, without cutting an escape."""
    for piece in _PIECE.finditer(text):
        end_if_abandoned()
        yield piece[0]


def _outside_strings(text: bytes) -> Iterator[bytes]:
    quotes = 0
    for piece in _pieces(text):
        parts = piece.replace(_BACKSLASH, b"").replace(rb"\"", b"").split(b'"')
        yield b"".join(parts[quotes % 2 :: 2])
        quotes += len(parts) - 1


def _characters(text: bytes) -> str:
    """Return *text* with their bytes in place of the escapes that stand for several."""
    if rb"\u" in text:
        text = text.replace(_BACKSLASH, _BACKSLASH_BY_NUMBER)  # Now each one begins an escape.
        text = _ESCAPES_BEYOND_ASCII.sub(_unescaped, text).replace(_BACKSLASH_BY_NUMBER, _BACKSLASH)
    return text.decode(ENCODING)


def _unescaped(escapes: re.Match[bytes]) -> bytes:
    characters: str = json.loads(f'"{escapes[0].decode()}"')
    return characters.encode(errors="surrogateescape")
