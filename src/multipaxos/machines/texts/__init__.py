"""
Represents bytes as text: clients send bytes, but commands, states and messages hold strings.

Valid UTF-8 is simply decoded. For other bytes there are two forms. In the *escaped* form
(``escapes.py``), each invalid byte becomes a special character. People can read that form, but each
special character takes four bytes. Keys and patterns are escaped. So are all arguments that go to a
user's own state machine.

The *base64* form is :data:`BASE64_PREFIX` followed by the bytes in base64. The built-in state
machines use it for binary values, and for a key only if the key's own bytes begin with that prefix.

Code that only stores, sends or compares strings can ignore both forms. Code that examines a key
must convert it first: with :func:`as_escaped` to cut or join it, or with :func:`as_latin1` to match
or sort it.
"""

from collections.abc import Callable, Collection
from typing import Any

from multipaxos.machines.texts import escapes

try:
    from pybase64 import b64decode, b64encode
except ImportError:  # pragma: no cover - the same results, fifty times as slow
    from base64 import b64decode, b64encode  # type: ignore[assignment]

BASE64_PREFIX = "\0mpx64:"
"""
The prefix of a string in the base64 form.

If a client's bytes happen to begin with this prefix, they are always base64-encoded. So a string
from a client has the prefix only if it is base64-encoded.
"""

_BASE64_PREFIX_BYTES = BASE64_PREFIX.encode()


def text_of(data: bytes) -> str:
    r"""
    Decode *data* as UTF-8, turning each invalid byte into a special escape character.

    If *data* happens to begin with the prefix that marks base64 text, encode it in base64 instead.

    >>> text_of(b"\xff!")
    '\U0010ffff!'
    """
    if data.startswith(_BASE64_PREFIX_BYTES):
        return to_base64(data)
    return data.decode() if data.isascii() else escapes.text_of(data)


def value_from_bytes(data: bytes) -> str:
    r"""
    Convert the value *data* to text: decode it if it is UTF-8, or else encode it in base64.

    Data that contains a zero byte is always base64-encoded, for two reasons. A zero would take six
    bytes in JSON. And such data is probably binary, even if it happens to be valid UTF-8.

    >>> value_from_bytes("é".encode()), value_from_bytes(b"\xff!")
    ('é', '\x00mpx64:/yE=')
    """
    if 0 in data:
        return to_base64(data)
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return to_base64(data)
    is_unambiguous = len(text) == len(data) or escapes.ESCAPE_LEAD_BYTES not in data
    return text if is_unambiguous else to_base64(data)


def ascii_or_base64(data: bytes) -> str:
    """
    Convert the value *data* to text: decode it if it is ASCII, or else encode it in base64.

    Data that contains a zero byte is always base64-encoded, as in :func:`value_from_bytes`.

    Base64 encoding is quicker than decoding UTF-8, and its result takes only one byte of memory for
    each character.
    """
    return value_from_bytes(data) if data.isascii() else to_base64(data)


def bytes_of(text: str) -> bytes:
    r"""
    Return the bytes that *text* stands for.

    Raise UnicodeEncodeError if *text* contains lone surrogates.

    >>> bytes_of("\U0010ffff!"), bytes_of("\0mpx64:/yE=")
    (b'\xff!', b'\xff!')
    """
    if not text.startswith(BASE64_PREFIX):
        return text.encode() if text.isascii() else escapes.bytes_of(text)
    try:
        return b64decode(text[len(BASE64_PREFIX) :], validate=True)
    except ValueError:
        # What follows the prefix is not valid base64, so treat the whole as ordinary text. It can
        # come from an earlier release, which stored a string unchanged even if it had this prefix.
        return escapes.bytes_of(text)


def byte_length(text: str) -> int:
    """
    Return how many bytes *text* stands for.

    This takes constant time if *text* is ASCII or base64.
    """
    if text.startswith(BASE64_PREFIX):
        return (len(text) - len(BASE64_PREFIX)) // 4 * 3 - text.count("=", -2)
    return len(text if text.isascii() else escapes.bytes_of(text))


def is_base64(text: str) -> bool:
    """Return whether *text* is in the base64 form."""
    return text.startswith(BASE64_PREFIX)


def as_value(text: str) -> str:
    """Return *text* in the form in which values are stored: base64 if its bytes are binary."""
    is_binary = "\0" in text or (not text.isascii() and escapes.has_escapes(text))
    if is_binary and not text.startswith(BASE64_PREFIX):
        return to_base64(escapes.bytes_of(text))
    return text


def as_text(text: str) -> str:
    """Return *text* in the escaped form, as used for keys. Only base64 needs converting."""
    return text_of(bytes_of(text)) if text.startswith(BASE64_PREFIX) else text


def as_escaped(text: str) -> str:
    """
    Return *text* in the escaped form, in which each invalid byte is a special character.

    Unlike :func:`as_text`, this never returns base64, even if the bytes that *text* stands for
    begin with :data:`BASE64_PREFIX`. Versions 1 to 3 of the state machine stored all strings in
    this form.
    """
    return escapes.text_of(bytes_of(text)) if text.startswith(BASE64_PREFIX) else text


def from_escaped(escaped: str) -> str:
    """
    Return the text *escaped*, converted to base64 if it begins with :data:`BASE64_PREFIX`.

    This is the inverse of :func:`as_escaped`.
    """
    return to_base64(escapes.bytes_of(escaped)) if escaped.startswith(BASE64_PREFIX) else escaped


def as_latin1(text: str) -> str:
    """
    Return a string with one Latin-1 character for each byte that *text* stands for.

    >>> as_latin1("é")
    'Ã©'
    """
    return text if is_plain_ascii(text) else bytes_of(text).decode("latin-1")


def is_plain_ascii(text: str) -> bool:
    """Return whether each character of *text* stands for one byte."""
    return text.isascii() and not text.startswith(BASE64_PREFIX)


def common_prefix(texts: Collection[str]) -> str:
    """Return the longest string with which all *texts* begin."""
    # Every other text is sorted between these two.
    first, last = min(texts, default=""), max(texts, default="")
    for index, character in enumerate(first):
        if character != last[index]:
            return first[:index]
    return first


def from_python_string(string: str) -> str:
    r"""
    Return the escaped string for the Python string *string*.

    Python represents an undecodable byte as a lone surrogate (PEP 383). Any other surrogate raises
    UnicodeEncodeError.

    >>> from_python_string("\udcff") == text_of(b"\xff")
    True
    """
    return text_of(string.encode(errors="surrogateescape"))


def to_python_strings(value: Any) -> Any:
    """
    Convert each text in *value* to an ordinary Python string.

    In the resulting strings, a byte that is not valid UTF-8 is a lone surrogate (PEP 383). This is
    the inverse of :func:`from_python_string`.
    """
    return map_strings(_to_python_string, value)


def map_strings(convert: Callable[[str], object], value: Any) -> Any:
    """
    Return *value* with *convert* applied to each string in it.

    *value* is either a command's result or a JSON value.
    """
    match value:
        case str():
            return convert(value)
        case list() | tuple():
            return type(value)([map_strings(convert, item) for item in value])
        case dict():
            return {
                map_strings(convert, key): map_strings(convert, item) for key, item in value.items()
            }
        case _:
            return value


def _to_python_string(text: str) -> str:
    return text if is_plain_ascii(text) else bytes_of(text).decode(errors="surrogateescape")


def to_base64(data: bytes) -> str:
    """Return *data* in the base64 form, even if it is valid UTF-8."""
    return BASE64_PREFIX + b64encode(data).decode()
