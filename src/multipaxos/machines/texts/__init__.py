"""
Bytes as text: clients send bytes, but commands, states and messages hold text.

There are two forms. Keys, patterns and all that a user's machine gets are *escaped*
(``escapes.py``), which people can read, but takes four bytes for one. So a
built-in machine holds a binary value *packed*: :data:`PACKED`, then its bytes in base64. A key is
packed only if it would look packed otherwise.

Code that stores, sends or compares texts knows of neither form. Code that looks inside a key must
convert it first: :func:`as_escaped` to cut or join it, :func:`spelled` to match or sort it.
"""

from collections.abc import Callable
from typing import Any

from multipaxos.machines.texts import escapes

try:
    from pybase64 import b64decode, b64encode
except ImportError:  # pragma: no cover - the same results, fifty times as slow
    from base64 import b64decode, b64encode  # type: ignore[assignment]

PACKED = "\0mpx64:"
"""Begins a packed text. Bytes that begin like this are always packed, so nothing else does."""

_PACKED_BYTES = PACKED.encode()


def text_of(data: bytes) -> str:
    r"""
    Return the escaped text that stands for *data*.

    >>> text_of(b"\xff!")
    '\U0010ffff!'
    """
    if data.startswith(_PACKED_BYTES):
        return _pack(data)
    return data.decode() if data.isascii() else escapes.text_of(data)


def value_of(data: bytes) -> str:
    r"""
    Return the value that stands for *data*: packed, unless it is UTF-8 without a zero byte.

    A zero would take six bytes in a message, and marks binary data that happens to be UTF-8.

    >>> value_of("é".encode()), value_of(b"\xff!")
    ('é', '\x00mpx64:/yE=')
    """
    if 0 in data:
        return _pack(data)
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return _pack(data)
    return text if len(text) == len(data) or escapes.BEGINNING not in data else _pack(data)


def ascii_of(data: bytes) -> str:
    """Like :func:`value_of`, but pack all that is not ASCII: that is quick, and stays small."""
    return value_of(data) if data.isascii() else _pack(data)


def bytes_of(text: str) -> bytes:
    r"""
    Return the bytes that *text* stands for; UnicodeEncodeError for one with lone surrogates.

    >>> bytes_of("\U0010ffff!"), bytes_of("\0mpx64:/yE=")
    (b'\xff!', b'\xff!')
    """
    if not text.startswith(PACKED):
        return text.encode() if text.isascii() else escapes.bytes_of(text)
    try:
        return b64decode(text[len(PACKED) :], validate=True)
    except ValueError:  # An earlier release stored any text as it came.
        return escapes.bytes_of(text)


def length_of(text: str) -> int:
    """Return how many bytes *text* stands for; at once, if it is packed or ASCII."""
    if text.startswith(PACKED):
        return (len(text) - len(PACKED)) // 4 * 3 - text.count("=", -2)
    return len(text if text.isascii() else escapes.bytes_of(text))


def is_packed(text: str) -> bool:
    """Tell whether *text* is packed."""
    return text.startswith(PACKED)


def as_value(text: str) -> str:
    """Return the value for the bytes of *text*; *text* itself, if it is that."""
    is_binary = "\0" in text or (not text.isascii() and escapes.has_escapes(text))
    return _pack(escapes.bytes_of(text)) if is_binary and not text.startswith(PACKED) else text


def as_text(text: str) -> str:
    """Return the escaped text for the bytes of *text*; *text* itself, unless it is packed."""
    return text_of(bytes_of(text)) if text.startswith(PACKED) else text


def as_escaped(text: str) -> str:
    """Return the bytes of *text* escaped, even if that looks packed. Versions 1 to 3 held those."""
    return escapes.text_of(bytes_of(text)) if text.startswith(PACKED) else text


def from_escaped(escaped: str) -> str:
    """Return the text for what is *escaped*, however that looks: see :func:`as_escaped`."""
    return _pack(escapes.bytes_of(escaped)) if escaped.startswith(PACKED) else escaped


def spelled(text: str) -> str:
    """
    Return one character for each byte of *text*.

    >>> spelled("é")
    'Ã©'
    """
    return text if is_plain(text) else bytes_of(text).decode("latin-1")


def is_plain(text: str) -> bool:
    """Tell whether each character of *text* stands for one byte."""
    return text.isascii() and not text.startswith(PACKED)


def text_from(given: str) -> str:
    r"""
    Return the escaped text for the Python string *given*.

    Python represents an undecodable byte as a lone surrogate (PEP 383). Any other surrogate raises
    UnicodeEncodeError.

    >>> text_from("\udcff") == text_of(b"\xff")
    True
    """
    return text_of(given.encode(errors="surrogateescape"))


def as_given(value: Any) -> Any:
    """Return *value* with the inverse of :func:`text_from` applied to each string in it."""
    return each_text(_given, value)


def each_text(convert: Callable[[str], object], value: Any) -> Any:
    """Return the result or JSON *value* with each string in it converted."""
    match value:
        case str():
            return convert(value)
        case list() | tuple():
            return type(value)([each_text(convert, item) for item in value])
        case dict():
            return {each_text(convert, key): each_text(convert, one) for key, one in value.items()}
        case _:
            return value


def _given(text: str) -> str:
    return text if is_plain(text) else bytes_of(text).decode(errors="surrogateescape")


def _pack(data: bytes) -> str:
    return PACKED + b64encode(data).decode()
