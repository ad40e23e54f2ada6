"""
Encodes and decodes JSON of any length, without keeping other threads from running.

msgspec holds the interpreter's lock (the GIL) until it has finished, so a long conversion would
block the server even if it ran in another thread. A long list of strings (a command's name and
arguments) is therefore converted in chunks, and the chunks are put together by ``bytes.join``,
which releases that lock. The resulting text is the same as if it had been encoded in one go.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BytesIO
from itertools import chain
from types import UnionType
from typing import Annotated, NoReturn, TypeVar, cast

import msgspec

from multipaxos.machines.chunking import CHUNK_CHARACTERS, chunks_of
from multipaxos.system.memory import MEASURE_EVERY_BYTES, check_memory_to_decode
from multipaxos.thresholds import LARGE_MESSAGE_BYTES

T = TypeVar("T")

REASON_LENGTH_MAX = 200

_PLACEHOLDER = b"\0"
"""
Marks the place in the encoded JSON where a long value, encoded separately, is to be inserted.

Valid JSON never contains this byte.
"""
_STRING_SEPARATOR = re.compile(b'",(?=")')
_strings_decoder: msgspec.json.Decoder[tuple[str, ...]] = msgspec.json.Decoder(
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
        super().__init__(reason.encode("unicode_escape").decode("ascii")[:REASON_LENGTH_MAX])


class SlowEncodingError(Exception):
    """A value is slow to encode, because it contains a :func:`deferred_json` placeholder."""


class _DeferredJson:
    def __init__(self, encode_chunks: Callable[[], Iterable[bytes]]) -> None:
        self.encode_chunks = encode_chunks


# ----------------------------------------------------------------------------------------- encoding


def deferred_json(encode_chunks: Callable[[], Iterable[bytes]]) -> msgspec.Raw:
    """
    Return a placeholder for data that is too long to be encoded in one go.

    Put the placeholder into a structure where the data belongs. When :func:`to_json` encodes that
    structure, it calls *encode_chunks* to get the data's JSON text.
    """
    return cast("msgspec.Raw", _DeferredJson(encode_chunks))


def raw_json(text: bytes) -> msgspec.Raw:
    """Wrap *text*, which is JSON already, so that :func:`to_json` embeds it unchanged."""
    return msgspec.Raw(text) if len(text) <= LARGE_MESSAGE_BYTES else deferred_json(lambda: [text])


def _reject_deferred(deferred: object) -> NoReturn:
    if isinstance(deferred, _DeferredJson):
        raise SlowEncodingError
    raise TypeError(f"{type(deferred).__name__} cannot be encoded as JSON")


_encode_into = msgspec.json.Encoder(enc_hook=_reject_deferred).encode_into


def encode(structure: msgspec.Struct, decoder: msgspec.json.Decoder[T]) -> bytes:
    """Return *structure* as JSON; raise MalformedDatagramError if *decoder* cannot read that."""
    text = to_json(structure)
    # Decode the text again to be sure that it is valid: msgspec validates only when it decodes.
    decode(text, decoder)
    return text


def to_json(value: object, *, fail_if_slow: bool = False) -> bytes:
    """
    Return *value* as JSON without validating it; raise MalformedDatagramError if encoding fails.

    A value that contains a :func:`deferred_json` placeholder is slow to encode. If *fail_if_slow*
    is true, such a value is not encoded, and SlowEncodingError is raised.
    """
    # Supply the buffer ourselves. If msgspec allocates it and memory runs out, the process crashes.
    buffer = bytearray()
    try:
        try:
            _encode_into(value, buffer)
        except SlowEncodingError:
            if fail_if_slow:
                raise
            return b"".join(_encode_in_chunks(value))
    except (UnicodeEncodeError, OverflowError) as error:
        raise MalformedDatagramError(str(error)) from error
    return bytes(buffer)


def _encode_in_chunks(value: object) -> Iterator[bytes]:
    """Yield the text of *value* in chunks."""
    deferred_values: list[_DeferredJson] = []
    buffer = bytearray()

    def insert_placeholder(deferred: _DeferredJson) -> msgspec.Raw:
        deferred_values.append(deferred)
        return msgspec.Raw(_PLACEHOLDER)

    msgspec.json.Encoder(enc_hook=insert_placeholder).encode_into(value, buffer)
    first, *others = bytes(buffer).split(_PLACEHOLDER)
    yield first
    for deferred, following_json in zip(deferred_values, others, strict=True):
        yield from deferred.encode_chunks()
        yield following_json


def encode_strings(strings: Sequence[str]) -> Iterator[bytes]:
    """Encode *strings*, which must not be empty, as a JSON list; yield the text chunk by chunk."""
    for index, chunk in enumerate(chunks_of(strings)):
        yield b"," if index else b"["
        yield to_json(chunk)[1:-1]
    yield b"]"


# ----------------------------------------------------------------------------------------- decoding


def decode(text: bytes, decoder: msgspec.json.Decoder[T]) -> T:
    """Decode *text* with *decoder*; raise MalformedDatagramError if the text is invalid."""
    global _unchecked_bytes  # noqa: PLW0603 - memory belongs to the process
    _unchecked_bytes += len(text)
    # To save time, check for free memory only once in every MEASURE_EVERY_BYTES of input.
    if _unchecked_bytes >= MEASURE_EVERY_BYTES:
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


def copy_in_chunks(raw: msgspec.Raw) -> bytes:
    """Copy a long *raw* into bytes, a chunk at a time, so that other threads can run."""
    copy = BytesIO()
    view = memoryview(raw)
    for start in range(0, len(raw), CHUNK_CHARACTERS):
        copy.write(view[start : start + CHUNK_CHARACTERS])
    return copy.getvalue()


def decode_strings(text: msgspec.Raw) -> tuple[str, ...]:
    """Decode *text* as a non-empty JSON list of strings, or raise MalformedDatagramError."""
    if len(text) <= CHUNK_CHARACTERS:
        return decode(bytes(text), _strings_decoder)
    return tuple(chain.from_iterable(_decode_in_chunks(memoryview(text))))


def _decode_in_chunks(text: memoryview) -> Iterator[tuple[str, ...]]:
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
    while separator := _STRING_SEPARATOR.search(text, CHUNK_CHARACTERS):
        for comma in (separator.end() - 1, separator.end() + 1):
            is_comma = bytes(text[comma : comma + 1]) == b","
            if is_comma and (strings := _try_decode_chunk(opening, text[:comma])):
                yield strings
                opening = b"["
                text = text[comma + 1 :]
                break
        else:
            break
    yield decode(opening + text, _strings_decoder)


def _try_decode_chunk(opening: bytes, chunk: memoryview) -> tuple[str, ...] | None:
    try:
        return decode(b"".join((opening, chunk, b"]")), _strings_decoder)
    except MalformedDatagramError:
        return None
