"""
Encodes and decodes JSON of any length, without keeping other threads from running.

msgspec holds the interpreter's lock (the GIL) until it has finished, so a long conversion would
block the server even if it ran in another thread. A long list of words (a command's name and
arguments) is therefore converted in pieces, and the pieces are put together by ``bytes.join``,
which releases that lock. The resulting text is the same as if it had been encoded in one go.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BytesIO
from itertools import chain
from types import UnionType
from typing import Annotated, NoReturn, TypeVar, cast

import msgspec

from multipaxos.machines.pieces import PIECE_CHARACTERS, pieces_of
from multipaxos.system.memory import MEASURE_BYTES, check_memory_to_decode
from multipaxos.thresholds import LONG_BYTES

T = TypeVar("T")

REASON_LENGTH_MAX = 200

_GAP = b"\0"
"""
Marks the place in the encoded JSON where a long value, encoded separately, is to be inserted.

Valid JSON never contains this byte.
"""
_BETWEEN_WORDS = re.compile(b'",(?=")')
_words: msgspec.json.Decoder[tuple[str, ...]] = msgspec.json.Decoder(
    Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
)
_unchecked_bytes = 0


class MalformedDatagramError(Exception):
    """
    The bytes are not a valid datagram, or a message cannot be encoded as one.

    Invalid input never causes any other exception. The error's text is always one short line of
    printable ASCII.
    """

    def __init__(self, reason: str) -> None:
        """Escape and truncate *reason*."""
        super().__init__(reason.encode("unicode_escape").decode("ascii")[:REASON_LENGTH_MAX])


class TakesLongError(Exception):
    """A value cannot be encoded quickly, because it contains a :func:`long_part` placeholder."""


class _LongPart:
    def __init__(self, pieces: Callable[[], Iterable[bytes]]) -> None:
        self.pieces = pieces


# ----------------------------------------------------------------------------------------- encoding


def long_part(pieces: Callable[[], Iterable[bytes]]) -> msgspec.Raw:
    """
    Return a placeholder for data that is too long to be encoded in one go.

    Put the placeholder into a structure where the data belongs. When :func:`as_json` encodes that
    structure, it calls *pieces* to get the data's JSON text.
    """
    return cast("msgspec.Raw", _LongPart(pieces))


def verbatim(text: bytes) -> msgspec.Raw:
    """Wrap *text*, which is JSON already, so that :func:`as_json` embeds it unchanged."""
    return msgspec.Raw(text) if len(text) <= LONG_BYTES else long_part(lambda: [text])


def _stop_at(part: object) -> NoReturn:
    if isinstance(part, _LongPart):
        raise TakesLongError
    raise TypeError(f"{type(part).__name__} has no form in JSON")


_encode_into = msgspec.json.Encoder(enc_hook=_stop_at).encode_into


def encode(structure: msgspec.Struct, decoder: msgspec.json.Decoder[T]) -> bytes:
    """Return *structure* as JSON; raise MalformedDatagramError if *decoder* cannot read that."""
    text = as_json(structure)
    # Decode the text again to be sure that it is valid: msgspec validates only when it decodes.
    decode(text, decoder)
    return text


def as_json(value: object, *, at_once: bool = False) -> bytes:
    """
    Return *value* as JSON without validating it; raise MalformedDatagramError if encoding fails.

    A value that contains a :func:`long_part` placeholder is slow to encode. If *at_once* is true,
    such a value is not encoded, and TakesLongError is raised.
    """
    # Supply the buffer ourselves. If msgspec allocates it and memory runs out, the process crashes.
    buffer = bytearray()
    try:
        try:
            _encode_into(value, buffer)
        except TakesLongError:
            if at_once:
                raise
            return b"".join(_around_long_parts(value))
    except (UnicodeEncodeError, OverflowError) as error:
        raise MalformedDatagramError(str(error)) from error
    return bytes(buffer)


def _around_long_parts(value: object) -> Iterator[bytes]:
    """Yield the text of *value* in pieces."""
    parts, buffer = list[_LongPart](), bytearray()

    def leave_gap(part: _LongPart) -> msgspec.Raw:
        parts.append(part)
        return msgspec.Raw(_GAP)

    msgspec.json.Encoder(enc_hook=leave_gap).encode_into(value, buffer)
    first, *others = bytes(buffer).split(_GAP)
    yield first
    for part, after in zip(parts, others, strict=True):
        yield from part.pieces()
        yield after


def encode_words(words: Sequence[str]) -> Iterator[bytes]:
    """Encode *words*, which must not be empty, as a JSON list; yield the text piece by piece."""
    for place, some in enumerate(pieces_of(words)):
        yield b"," if place else b"["
        yield as_json(some)[1:-1]
    yield b"]"


# ----------------------------------------------------------------------------------------- decoding


def decode(text: bytes, decoder: msgspec.json.Decoder[T]) -> T:
    """Decode *text* with *decoder*; raise MalformedDatagramError if the text is invalid."""
    global _unchecked_bytes  # noqa: PLW0603 - memory belongs to the process
    _unchecked_bytes += len(text)
    # To save time, check for free memory only after every MEASURE_BYTES of input, not on each call.
    if _unchecked_bytes >= MEASURE_BYTES:
        _unchecked_bytes = 0
        check_memory_to_decode(text)
    try:
        return decoder.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise MalformedDatagramError(str(error)) from error


def convert(value: object, kind: type[T] | UnionType) -> T:
    """Convert *value* field by field to the type *kind*, or raise MalformedDatagramError."""
    try:
        return msgspec.convert(value, kind, from_attributes=True)
    except msgspec.ValidationError as error:
        raise MalformedDatagramError(str(error)) from error


def copy_of(text: msgspec.Raw) -> bytes:
    """Copy a long *text* into bytes, a piece at a time, so that other threads can run."""
    copy, whole = BytesIO(), memoryview(text)
    for start in range(0, len(text), PIECE_CHARACTERS):
        copy.write(whole[start : start + PIECE_CHARACTERS])
    return copy.getvalue()


def decode_words(text: msgspec.Raw) -> tuple[str, ...]:
    """Decode *text* as a non-empty JSON list of strings, or raise MalformedDatagramError."""
    if len(text) <= PIECE_CHARACTERS:
        return decode(bytes(text), _words)
    return tuple(chain.from_iterable(_decode_pieces(memoryview(text))))


def _decode_pieces(text: memoryview) -> Iterator[tuple[str, ...]]:
    """
    Yield the strings of the JSON list *text* in batches.

    The text is cut where the three characters ``","`` appear, because they usually separate two
    strings. They may also be the end of a string whose last character is a comma, and then the text
    before the cut does not parse. So these ways are tried in order:

    1. Cut at the comma within the three characters.
    2. Cut at the comma that follows them.
    3. Decode the rest of the text in one go.
    """
    opening = b""
    while cut := _BETWEEN_WORDS.search(text, PIECE_CHARACTERS):
        for comma in (cut.end() - 1, cut.end() + 1):
            is_comma = bytes(text[comma : comma + 1]) == b","
            if is_comma and (words := _words_in(opening, text[:comma])):
                yield words
                opening, text = b"[", text[comma + 1 :]
                break
        else:
            break
    yield decode(opening + text, _words)


def _words_in(opening: bytes, piece: memoryview) -> tuple[str, ...] | None:
    try:
        return decode(b"".join((opening, piece, b"]")), _words)
    except MalformedDatagramError:
        return None
