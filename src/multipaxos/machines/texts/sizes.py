"""
How large commands and results are in a message, and the limits on both.

Messages are JSON, so a binary value is held as a string: BASE64_PREFIX, then its bytes in base64.
"""

from typing import Any

from multipaxos.machines.chunking import CHUNK_ITEMS, chunks_of, interruptible
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import (
    BASE64_PREFIX,
    byte_length,
    is_base64,
    to_base64,
    value_from_bytes,
)

VALUE_BYTES_DEFAULT = 2 * 2**20
"""
The default limit on a value's size in versions 1 to 7 of the state machine, in bytes of JSON.

It must never change, because logged commands that carry no limit of their own are replayed with it.
"""
VALUE_LIMIT_DEFAULT = 16 * 2**20
"""
The default limit on a value's size in version 8 and later of the state machine, in bytes.

Bytes that JSON adds by escaping do not count. The configuration's ``value_bytes_max`` has the same
default.
"""
LEGACY_JSON_BYTES_MAX = 64 * 2**20
"""The maximum size of a stored string as JSON in versions 1 to 7 of the state machine."""
SIZE_LIMIT_PREFIX = f"{BASE64_PREFIX}<"
"""
The prefix of an extra argument that gives the maximum size of a value.

A server appends that argument to a command if its configured maximum is not the default. The "<"
makes the argument invalid as base64, so no argument from a client can be mistaken for it.
"""
COMMAND_BYTES_MAX = 72 * 2**20
"""
The limit on the total size of a command's arguments.

It leaves space for the rest of the message that carries the command.
"""
REPLY_CHARACTERS_MAX = 128 * 2**20
"""The limit on the characters in the result of an MGET, or of a long transaction."""

REPLY_TOO_LONG = Failure(
    f"REFUSED the reply would have more than {REPLY_CHARACTERS_MAX} characters: ask for less"
)
"""The result of a read whose reply would exceed :data:`REPLY_CHARACTERS_MAX`."""
RESULT_TOO_LARGE = Failure(
    "ERR this was done before, and its result was too large to be remembered"
)
"""
The error that replaces an applied command's result if that result is too large to be kept.

Servers remember this error in place of the result, and answer the client's retries with it.
"""
RESULT_LOST = "it was applied, but its result was too large to be kept"
"""
The text that a client gets for :data:`RESULT_TOO_LARGE`.

The client is told that the outcome is unknown, because an ordinary error would promise that nothing
has changed.
"""

ESCAPE_BYTES_MAX = 6
"""The most bytes that one character takes in JSON. A control character takes that many."""
SHORT_ESCAPES = b'"\\\b\f\n\r\t'
"""The characters that JSON escapes with one extra character."""
LONG_ESCAPES = bytes(set(range(32)) - set(SHORT_ESCAPES))
"""The characters that JSON escapes with five extra characters."""
_UNESCAPED = bytes(set(range(256)) - {*SHORT_ESCAPES, *LONG_ESCAPES})
ITEM_BYTES_MAX = 24
"""
The most bytes that an item of a list takes as JSON, apart from the characters of a string.

This is enough for any integer, and for the quotes and the comma around a string.
"""


def json_string_bytes(text: str) -> int:
    r"""
    Return how many bytes *text* takes as JSON, with quotes and escapes.

    >>> json_string_bytes("é\n")
    6
    """
    encoded = text.encode(errors="surrogatepass")
    escaped = encoded.translate(None, _UNESCAPED)
    long_escapes = escaped.translate(None, SHORT_ESCAPES)
    # Every escape adds a backslash, and a long escape four more characters. The quotes add two.
    return len(encoded) + len(escaped) + 4 * len(long_escapes) + 2


def compact_value_of(data: bytes) -> str:
    """
    Convert the value *data* to text, in base64 if it is binary or would be too long as JSON.

    The result differs from that of ``value_from_bytes`` only for strings that take more than
    LEGACY_JSON_BYTES_MAX as JSON. No earlier release could store a string that long. So old and new
    releases never store the same bytes in different forms.
    """
    value = value_from_bytes(data)
    if ESCAPE_BYTES_MAX * len(value) < LEGACY_JSON_BYTES_MAX or is_base64(value):
        return value
    is_too_long = json_string_bytes(value) > max(LEGACY_JSON_BYTES_MAX, 2 * len(data))
    return to_base64(data) if is_too_long else value


def legacy_value_size(text: str) -> int:
    """
    Return the size of the value *text*, as versions 1 to 7 of the state machine measure it.

    That size is compared with the limit on a value's size. A base64 string counts with the
    length of its decoded bytes. Any other string counts with its size in JSON.
    """
    return byte_length(text) + len('""') if is_base64(text) else json_string_bytes(text)


def fits_message(content: Result, bytes_max: int) -> bool:
    """Return whether *content*, a command or a result, takes at most *bytes_max* as JSON."""
    characters = result_characters(content)
    if characters > bytes_max:
        return False
    # No character and no short item of a list takes more than ITEM_BYTES_MAX bytes as JSON, and
    # result_characters() counts both. So the product below is an upper bound on the size. That
    # bound nearly always fits, which saves measuring exactly.
    return ITEM_BYTES_MAX * (characters + 1) <= bytes_max or json_size(content) <= bytes_max


def json_size(content: Result) -> int:
    """Return how many bytes *content*, a command or a result, takes as JSON."""
    match content:
        case str():
            return json_string_bytes(content)
        case Failure(text=text):
            return json_string_bytes(text) + len('{"error":}')
        case tuple() if {*map(type, content)} == {str}:
            # Each string has two quotes, and a comma or a bracket after it.
            chunks = map("".join, chunks_of(content))  # type: ignore[arg-type]
            return sum(json_string_bytes(chunk) - 2 for chunk in chunks) + 3 * len(content) + 1
        case tuple():
            return sum(map(json_size, content)) + max(1, len(content)) + 1
        case _:
            return len(str(content))


def result_characters(result: Result) -> int:
    """
    Estimate how many characters *result* has.

    The error REPLY_TOO_LONG counts as REPLY_CHARACTERS_MAX characters, because it replaces a result
    that was at least as long.
    """
    match result:
        case str():
            return len(result)
        case tuple():
            iterate: Any = iter if len(result) <= CHUNK_ITEMS else interruptible
            item_types = {*map(type, iterate(result))}
            if item_types <= {bool}:
                return 2 * len(result)
            if item_types == {int}:
                return len(result)
            measure: Any = len if item_types == {str} else result_characters
            characters: int = sum(map(measure, iterate(result)))
            return characters + len(result)
        case Failure(text=text):
            return REPLY_CHARACTERS_MAX if result is REPLY_TOO_LONG else len(text)
        case _:
            return 0
