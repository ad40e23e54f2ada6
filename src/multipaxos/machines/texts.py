"""
Texts that stand for any bytes: clients send bytes, and the chain holds text.

What is UTF-8 stands for itself, so that it can be read wherever it is seen. A byte that is no part
of such is written as one of the last 128 characters that there are, from U+10FF80 on, which nobody
uses; where one of these was sent, its four bytes are. So different bytes are different texts, and
all that keeps, sends, sorts or shows texts needs to know nothing of it.
"""

import codecs
import re
from typing import Any

FIRST = 0x10FF00
"""What is added to a byte to get its character."""

_BEGINNING = b"\xf4\x8f"
_CHARACTER = re.compile(rb"\xf4\x8f[\xbe\xbf][\x80-\xbf]")
"""One of these characters, in UTF-8."""

_ERRORS = "multipaxos.bytes"


def text_of(data: bytes) -> str:
    r"""
    Return the text that stands for *data*.

    >>> text_of("é".encode())
    'é'
    >>> text_of(b"\xff!")
    '\U0010ffff!'
    """
    if data.isascii() or _BEGINNING not in data:
        return data.decode(errors=_ERRORS)
    parts, place = [], 0
    for taken in _CHARACTER.finditer(data):
        parts += [data[place : taken.start()].decode(errors=_ERRORS), _characters(taken[0])]
        place = taken.end()
    return "".join(parts) + data[place:].decode(errors=_ERRORS)


def bytes_of(text: str) -> bytes:
    r"""
    Return the bytes that *text* stands for; UnicodeEncodeError for one with lone surrogates.

    >>> bytes_of("\U0010ffff!")
    b'\xff!'
    """
    data = text.encode()
    return data if _BEGINNING not in data else _CHARACTER.sub(_byte, data)


def text_from(given: str) -> str:
    r"""
    Return the text that stands for what Python has as *given*.

    There, a byte that cannot be decoded is a lone surrogate (PEP 383). UnicodeEncodeError for a
    text with others.

    >>> text_from("\udcff") == text_of(b"\xff")
    True
    """
    return given if given.isascii() else text_of(given.encode(errors="surrogateescape"))


def as_given(value: Any) -> Any:
    """Return *value* with each text in it as :func:`text_from` takes it."""
    match value:
        case str():
            is_plain = value.isascii()
            return value if is_plain else bytes_of(value).decode(errors="surrogateescape")
        case list() | tuple():
            return type(value)(map(as_given, value))
        case dict():
            return {as_given(key): as_given(item) for key, item in value.items()}
        case _:
            return value


def _characters(data: bytes) -> str:
    return "".join(chr(FIRST + byte) for byte in data)


def _byte(character: re.Match[bytes]) -> bytes:
    *_, high, low = character[0]
    return bytes([0x80 | (high & 1) << 6 | low & 0x3F])


def _decode_wrong(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError), "nothing else is asked of this"
    return _characters(error.object[error.start : error.end]), error.end


codecs.register_error(_ERRORS, _decode_wrong)
