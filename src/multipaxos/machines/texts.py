"""
Encodes arbitrary bytes as text: clients send bytes, but the chain holds text.

Valid UTF-8 is unchanged, so it stays readable everywhere. Any other byte becomes one of the last
128 Unicode code points, from U+10FF80 on, which are practically unused. If a client sends one of
those, its four bytes are escaped in the same way. So different bytes give different texts, and code
that stores, sends, sorts or shows texts need not know about the encoding.
"""

import codecs
import re
from typing import Any

FIRST = 0x10FF00
"""The offset from a byte to its code point."""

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


def count_escaped(text: str) -> int:
    """Return about how many characters of *text* stand for a byte that is not UTF-8."""
    return 0 if text.isascii() else text.encode(errors="surrogatepass").count(_BEGINNING)


def text_from(given: str) -> str:
    r"""
    Convert the Python string *given* to the chain's encoding.

    Python represents an undecodable byte as a lone surrogate (PEP 383). Any other surrogate raises
    UnicodeEncodeError.

    >>> text_from("\udcff") == text_of(b"\xff")
    True
    """
    return given if given.isascii() else text_of(given.encode(errors="surrogateescape"))


def as_given(value: Any) -> Any:
    """Return *value* with :func:`text_from` applied to each string in it."""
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
