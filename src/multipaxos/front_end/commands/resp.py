"""
Encodes replies in the Redis protocols RESP2 and RESP3.

Requests are parsed by :mod:`multipaxos.front_end.commands.request_reader`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from typing import TypeAlias, assert_never

import msgspec
from typing_extensions import override

from multipaxos.machines.declaring.reply_shapes import PLAIN, ReplyShape, ReplyType, as_map
from multipaxos.machines.json_values import result_to_json
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import BASE64_PREFIX, as_escaped, bytes_of, map_strings
from multipaxos.machines.texts.sizes import RESULT_LOST, RESULT_TOO_LARGE, result_characters
from multipaxos.thresholds import LARGE_ARGUMENT_COUNT, LARGE_CHARACTERS

Reply: TypeAlias = bytes
Chunks: TypeAlias = Iterator[bytes]
"""
A reply that is encoded in chunks while it is written. An empty chunk marks a point at which the
writer should pause for other work.
"""

CHUNK_ITEMS_MAX = 1000
"""When a long list is encoded in chunks, this is the maximum number of items in one chunk."""
CHUNK_CHARACTERS = 64 * 1024
"""
When a long reply is encoded in chunks, this is roughly the maximum number of characters in one
chunk. A single item that is longer is not divided.
"""

VERSIONS = (2, 3)
RESP3 = 3

_JSON = msgspec.json.Encoder()
_BASE64_PREFIX_IN_JSON = msgspec.json.encode(BASE64_PREFIX)[:-1]
_AGGREGATES = {
    ReplyType.ARRAY: (b"*", 1),
    ReplyType.SET: (b"~", 1),
    ReplyType.MAP: (b"%", 2),
    ReplyType.PAIRS: (b"*", 2),
}
"""
For each aggregate type: its first byte in RESP3, and the divisor that turns the number of items
into the count in its header. The divisor is 2 where the header counts pairs.
"""


def simple(text: str) -> Reply:
    """Encode a simple string, such as ``OK``."""
    return b"+%b\r\n" % text.encode()


def error(text: str) -> Reply:
    """Encode an error, whose first word is its code; line breaks become spaces."""
    line = text.replace("\r", " ").replace("\n", " ")
    return b"-%b\r\n" % line.encode(errors="backslashreplace")


def integer(number: int) -> Reply:
    """Encode an integer."""
    return b":%d\r\n" % number


def bulk(content: str | bytes) -> Reply:
    """Encode a bulk string."""
    if isinstance(content, str):
        content = bytes_of(content)
    return b"$%d\r\n%b\r\n" % (len(content), content)


def array_header(count: int) -> Reply:
    """Encode the header of an array with *count* elements. The caller must send the elements."""
    return b"*%d\r\n" % count


def array(replies: Sequence[Reply]) -> Reply:
    """Combine encoded *replies* into an array."""
    return b"*%d\r\n%b" % (len(replies), b"".join(replies))


OK = simple("OK")
RESULT_LOST_ERROR = error(f"UNKNOWN {RESULT_LOST}")
"""The reply to a command that was executed, but whose result was too large to keep."""
RESP2_NULL_ARRAY = b"*-1\r\n"
"""RESP2's null array: the reply of an aborted EXEC."""
RESP3_NULL = b"_\r\n"
"""RESP3's null."""


@dataclass(frozen=True, slots=True)
class Encoding:
    """Encodes the replies that differ between RESP2 and RESP3."""

    version: int = VERSIONS[0]

    @property
    def null(self) -> Reply:
        """The null reply."""
        return RESP3_NULL if self.version >= RESP3 else b"$-1\r\n"

    def with_shape(self, shape: ReplyShape) -> "Encoding":
        """Return an encoding that gives replies the RESP types (map, set, ...) named by *shape*."""
        return Encoding(self.version) if shape is PLAIN else TypedEncoding(self.version, shape)

    def bulk(self, text: str | None) -> Reply:
        """Encode *text* as a bulk string, or return the null reply if it is None."""
        return self.null if text is None else bulk(text)

    def mapping(self, replies: Mapping[str, Reply]) -> Reply:
        """Encode *replies* as a map, or in RESP2 as an array of alternating names and replies."""
        items = b"".join(bulk(name) + reply for name, reply in replies.items())
        if self.version >= RESP3:
            return b"%%%d\r\n%b" % (len(replies), items)
        return b"*%d\r\n%b" % (2 * len(replies), items)

    def set(self, replies: Sequence[Reply]) -> Reply:
        """Encode *replies* as a set, or in RESP2 as an array."""
        if self.version >= RESP3:
            return b"~" + array(replies)[1:]
        return array(replies)

    def verbatim(self, text: str) -> Reply:
        """Encode *text* as a verbatim string, for display."""
        if self.version < RESP3:
            return bulk(text)
        encoded = b"txt:" + text.encode()
        return b"=%d\r\n%b\r\n" % (len(encoded), encoded)

    def result(self, result: Result) -> Reply:
        """Encode a command's result. True becomes ``OK``; False and None become the null reply."""
        match result:
            case str():
                return bulk(result)
            case bool():
                return OK if result else self.null
            case int():
                return integer(result)
            case None:
                return self.null
            case Failure(text=text):
                return RESULT_LOST_ERROR if result == RESULT_TOO_LARGE else error(text)
            case tuple():
                return b"*%d\r\n%b" % (len(result), self.items(result))
            case _:
                assert_never(result)

    def chunks(self, result: Result) -> Chunks:
        """Encode a result in chunks. An empty chunk tells the writer to pause for other work."""
        if fits_one_chunk(result):
            yield self.result(result)
            return
        yield b""
        if not isinstance(result, tuple):
            yield self.result(result)
            return
        yield array_header(len(result))
        for group in group_items(result):
            if len(group) == 1:
                yield from self.chunks(group[0])
            else:
                yield self.items(group)
                yield b""

    def items(self, result: tuple[Result, ...]) -> bytes:
        """Encode the items of a list, without its header."""
        if {*map(type, result)} == {str}:
            # A list of strings is the most common kind. This shortcut is three times as fast.
            # Strings with BASE64_PREFIX hold binary values, which bulk() must decode first.
            encoded = "".join([f"${len(text)}\r\n{text}\r\n" for text in result])  # type: ignore[arg-type]
            if encoded.isascii() and BASE64_PREFIX not in encoded:
                return encoded.encode()
        return b"".join(map(self.result, result))


@dataclass(frozen=True, slots=True)
class TypedEncoding(Encoding):
    """The encoding for a command whose reply has special types, such as a map or a double."""

    shape: ReplyShape = PLAIN

    @override
    def result(self, result: Result) -> Reply:
        kind = self.shape.type
        is_resp3 = self.version >= RESP3
        if isinstance(result, tuple):
            return b"".join(self.chunks(result))
        if isinstance(result, str) and kind is ReplyType.STATUS:
            return simple(result)
        if isinstance(result, str) and kind is ReplyType.DOUBLE and is_resp3:
            return b",%b\r\n" % result.encode()
        if result is None and kind in (ReplyType.ARRAY, ReplyType.ROWS) and not is_resp3:
            return RESP2_NULL_ARRAY
        return Encoding.result(self, result)

    @override
    def chunks(self, result: Result) -> Chunks:
        if not isinstance(result, tuple):
            yield from Encoding.chunks(self, result)
        elif self.version < RESP3:
            # In RESP2, a null array is encoded differently from a null string. So if an item is
            # declared as an array, encode each item according to its declared type.
            if any(item.type is ReplyType.ARRAY for item in self.shape.items):
                yield array_header(len(result))
                yield from self._typed_items(result)
            else:
                yield from Encoding(self.version).chunks(result)
        elif self.shape.type is ReplyType.ROWS:
            # The result is a list of [key, value] rows in RESP2, but a map in RESP3.
            items, shape = as_map(result, self.shape)
            yield from self.with_shape(shape).chunks(items)
        else:
            type_byte, items_per_element = _AGGREGATES[self.shape.type]
            yield b"%b%d\r\n" % (type_byte, len(result) // items_per_element)
            yield from self._typed_items(result)

    def _typed_items(self, result: tuple[Result, ...]) -> Chunks:
        encodings = cycle([self.with_shape(shape) for shape in self.shape.items or (PLAIN,)])
        pair_header = array_header(2) if self.shape.type is ReplyType.PAIRS else b""
        headers = cycle((pair_header, b""))
        for index, group in enumerate(group_items(result)):
            if index:
                yield b""
            if len(group) == 1:
                if header := next(headers):
                    yield header
                yield from next(encodings).chunks(group[0])
            else:
                yield b"".join([next(headers) + next(encodings).result(item) for item in group])


def as_json(value: object, *, accepts_base64: bool) -> bytes:
    """
    Encode *value* as JSON.

    Binary values in *value* are in base64. They are left that way if the client *accepts_base64*.
    Otherwise each is converted to a string in which the bytes that are not valid UTF-8 are escaped.
    """
    text = msgspec.json.encode(value)
    if accepts_base64 or b"\\" not in text or _BASE64_PREFIX_IN_JSON not in text:
        return text
    return msgspec.json.encode(map_strings(_base64_to_escaped, value))


def json_size(value: object) -> int:
    """Return how many bytes a string or a command takes as JSON, in a message between servers."""
    # Encode into our own buffer. With its internal buffer, msgspec crashes the process when memory
    # runs out.
    buffer = bytearray()
    _JSON.encode_into(value, buffer)
    return len(buffer)


def _base64_to_escaped(text: str) -> str:
    """
    If *text* is a base64-encoded binary value, convert it to text with escaped bytes.

    The conversion is needed because clients of release 0.3.0 can read only the escaped form.

    If the escaped form would itself be mistaken for a base64 value, return *text* unchanged.
    """
    escaped = as_escaped(text)
    if escaped.startswith(BASE64_PREFIX) and bytes_of(escaped) != bytes_of(text):
        return text
    return escaped


def link_and_result(link: int, result: Result, *, accepts_base64: bool = False) -> Reply:
    """
    Encode an array of two items: *link*, which is a position in the replicated log, and *result*.

    The result is sent as JSON, so that the client can recover its exact type.
    """
    encoded = as_json(result_to_json(result), accepts_base64=accepts_base64)
    return array([integer(link), bulk(encoded)])


def link_and_chunked_result(
    link: int, result: Result, *, accepts_base64: bool = False
) -> Reply | Chunks:
    """
    Encode an array of two items: the log position *link*, and *result* as JSON.

    A long result is encoded in chunks. A short one is encoded at once, by :func:`link_and_result`.
    """
    if fits_one_chunk(result):
        return link_and_result(link, result, accepts_base64=accepts_base64)
    return _link_and_result_chunks(link, result, partial(as_json, accepts_base64=accepts_base64))


def fits_one_chunk(result: Result) -> bool:
    """Return whether *result* is short enough to be encoded in one step."""
    if type(result) is not tuple:
        return type(result) is not str or len(result) <= CHUNK_CHARACTERS
    return len(result) <= CHUNK_ITEMS_MAX and estimated_length(result) <= CHUNK_CHARACTERS


def estimated_length(result: Result) -> int:
    """
    Return about how many characters *result* has, quickly enough for the event loop.

    Counting a million items could take seconds. So a result with over LARGE_ARGUMENT_COUNT items is
    not examined to its end, and counts as longer than LARGE_CHARACTERS.
    """
    length = 0
    parts = [result]
    for part in parts:
        if type(part) is tuple and len(parts) + len(part) > LARGE_ARGUMENT_COUNT:
            return length + LARGE_CHARACTERS + len(part)
        if type(part) is tuple and tuple in map(type, part):
            parts += part
        else:
            length += result_characters(part)
    return length + len(parts) - 1


def _link_and_result_chunks(link: int, result: Result, encode: Callable[[object], bytes]) -> Chunks:
    if isinstance(result, str):
        yield b""
        yield array([integer(link), bulk(encode(result))])
        return
    # The header needs the total length of the JSON. So encode the result twice: first to measure
    # it, then to send it. That takes less memory than keeping the whole JSON text.
    size = 0
    for chunk in _json_chunks(result, encode):
        size += len(chunk)
        yield b""
    yield b"*2\r\n%b$%d\r\n" % (integer(link), size)
    yield from _json_chunks(result, encode)
    yield b"\r\n"


def _json_chunks(result: Result, encode: Callable[[object], bytes]) -> Chunks:
    if not isinstance(result, tuple) or fits_one_chunk(result):
        yield encode(result_to_json(result))
        return
    for index, group in enumerate(group_items(result)):
        yield b"," if index else b"["
        if len(group) == 1:
            yield from _json_chunks(group[0], encode)
        else:
            are_strings = {*map(type, group)} == {str}
            json_items = group if are_strings else result_to_json(group)
            yield encode(json_items)[1:-1]  # Strip the brackets.
    yield b"]"


def group_items(items: tuple[Result, ...]) -> Iterator[tuple[Result, ...]]:
    """Yield *items* in groups, each of which is short or has only one item."""
    for begin in range(0, len(items), CHUNK_ITEMS_MAX):
        group = items[begin : begin + CHUNK_ITEMS_MAX]
        if len(group) == 1 or fits_one_chunk(group):
            yield group
        else:
            yield from group_items(group[: len(group) // 2])
            yield from group_items(group[len(group) // 2 :])
