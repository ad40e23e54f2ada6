"""How large commands and results are in a message, and the limits on both."""

from multipaxos.machines.pieces import pieces_of
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import PACKED, is_packed, length_of

VALUE_BYTES_DEFAULT = 2 * 2**20
"""The limit on a value, as JSON, unless a server is configured with another. Links rely on it."""
LIMIT = f"{PACKED}<"
"""
Begins a last word with the limit on values, which a server adds if its own is not the default.

No bytes are packed like this, so it cannot be mistaken for an argument.
"""
COMMAND_BYTES_MAX = 72 * 2**20
"""The limit on a command's arguments in total, which leaves room for the rest of its message."""
REPLY_CHARACTERS_MAX = 128 * 2**20
"""The limit on the result of an MGET, and on that of a long transaction."""

TOO_LONG = Failure(
    f"REFUSED the reply would have more than {REPLY_CHARACTERS_MAX} characters: ask for less"
)
"""The result of a read that exceeds that limit."""
TOO_LARGE = Failure("ERR this was done before, and its result was too large to be remembered")
"""Stands for a result that was dropped, although its command was applied. Sessions store it."""
RESULT_LOST = "it was applied, but its result was too large to be kept"
"""What a client is told instead, as an unknown outcome: an error says that nothing changed."""

ESCAPE_BYTES_MAX = 6
"""The most bytes that one character takes as JSON: a control character does."""
SHORT_ESCAPES = b'"\\\b\f\n\r\t'
"""The characters that JSON escapes with one extra character."""
LONG_ESCAPES = bytes(set(range(32)) - set(SHORT_ESCAPES))
"""Those that it escapes with five."""
_UNESCAPED = bytes(set(range(256)) - {*SHORT_ESCAPES, *LONG_ESCAPES})
ITEM_BYTES_MAX = 24
"""The most bytes that a number takes as JSON, or the punctuation around a text."""


def bytes_in_message(text: str) -> int:
    r"""
    Return how many bytes *text* takes as JSON, with quotes and escapes.

    >>> bytes_in_message("é\n")
    6
    """
    encoded = text.encode(errors="surrogatepass")
    escaped = encoded.translate(None, _UNESCAPED)
    return len(encoded) + len(escaped) + 4 * len(escaped.translate(None, SHORT_ESCAPES)) + 2


def size_of_value(text: str) -> int:
    """Return what *text* counts against the limit on values: packing counts for nothing."""
    return length_of(text) + len('""') if is_packed(text) else bytes_in_message(text)


def fits_message(content: Result, bytes_max: int) -> bool:
    """Tell whether *content*, a command or a result, takes at most *bytes_max* as JSON."""
    characters = characters_of(content)
    if characters > bytes_max:
        return False
    # Each item of a list counts as a character, so nearly all contents need no closer look.
    return ITEM_BYTES_MAX * (characters + 1) <= bytes_max or bytes_of_content(content) <= bytes_max


def bytes_of_content(content: Result) -> int:
    """Return how many bytes *content*, a command or a result, takes as JSON."""
    match content:
        case str():
            return bytes_in_message(content)
        case Failure(text=text):
            return bytes_in_message(text) + len('{"error":}')
        case tuple() if {*map(type, content)} == {str}:
            # Each text has two quotes, and a comma or a bracket after it.
            pieces = map("".join, pieces_of(content))  # type: ignore[arg-type]
            return sum(bytes_in_message(piece) - 2 for piece in pieces) + 3 * len(content) + 1
        case tuple():
            return sum(map(bytes_of_content, content)) + max(1, len(content)) + 1
        case _:
            return len(str(content))


def characters_of(result: Result) -> int:
    """Estimate how many characters *result* has, or would have had."""
    match result:
        case str():
            return len(result)
        case tuple():
            kinds = {*map(type, result)}
            if kinds <= {bool}:
                return 2 * len(result)
            if kinds == {int}:
                return len(result)
            return sum(map(len if kinds == {str} else characters_of, result)) + len(result)  # type: ignore[arg-type]
        case Failure(text=text):
            return REPLY_CHARACTERS_MAX if result is TOO_LONG else len(text)
        case _:
            return 0
