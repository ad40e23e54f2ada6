"""
Encodes replies in the Redis protocols RESP2 and RESP3.

Requests are parsed by :mod:`multipaxos.front_end.commands.request_reader`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, cycle
from typing import TypeAlias, assert_never

import msgspec
from typing_extensions import override

from multipaxos.machines.declaring.reply_shapes import PLAIN, Shape, Type, as_map
from multipaxos.machines.json_values import result_to_plain
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import PACKED, as_escaped, bytes_of, each_text
from multipaxos.machines.texts.sizes import RESULT_LOST, TOO_LARGE, characters_of
from multipaxos.thresholds import LONG_CHARACTERS, LONG_WORDS

Reply: TypeAlias = bytes
Pieces: TypeAlias = Iterator[bytes]
"""
A reply that is encoded in pieces while it is written. An empty piece marks a point at which the
writer should pause for other work.
"""

ITEMS_TOGETHER = 1000
"""When a long list is encoded in chunks, this is the maximum number of items in one chunk."""
PIECE_CHARACTERS = 64 * 1024
"""
When a long reply is encoded in chunks, this is roughly the maximum number of characters in one
chunk. A single item that is longer is not divided.
"""

VERSIONS = (2, 3)
NEWER_VERSION = 3

_JSON = msgspec.json.Encoder()
_PACKED_IN_JSON = msgspec.json.encode(PACKED)[:-1]
_AGGREGATES = {
    Type.ARRAY: (b"*", 1),
    Type.SET: (b"~", 1),
    Type.MAP: (b"%", 2),
    Type.PAIRS: (b"*", 2),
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
LOST = error(f"UNKNOWN {RESULT_LOST}")
NO_ARRAY = b"*-1\r\n"
"""RESP2's null array: the reply of an aborted EXEC."""
NOTHING = b"_\r\n"
"""RESP3's null."""


@dataclass(frozen=True, slots=True)
class Encoding:
    """Encodes the replies that differ between RESP2 and RESP3."""

    version: int = VERSIONS[0]

    @property
    def null(self) -> Reply:
        """The null reply."""
        return NOTHING if self.version >= NEWER_VERSION else b"$-1\r\n"

    def shaped(self, shape: Shape) -> "Encoding":
        """Return an encoding that gives replies the RESP types (map, set, ...) named by *shape*."""
        return Encoding(self.version) if shape is PLAIN else ShapedEncoding(self.version, shape)

    def bulk(self, text: str | None) -> Reply:
        """Encode *text* as a bulk string, or return the null reply if it is None."""
        return self.null if text is None else bulk(text)

    def mapping(self, replies: Mapping[str, Reply]) -> Reply:
        """Encode *replies* as a map, or in RESP2 as an array of alternating names and replies."""
        items = b"".join(bulk(name) + reply for name, reply in replies.items())
        if self.version >= NEWER_VERSION:
            return b"%%%d\r\n%b" % (len(replies), items)
        return b"*%d\r\n%b" % (2 * len(replies), items)

    def set(self, replies: Sequence[Reply]) -> Reply:
        """Encode *replies* as a set, or in RESP2 as an array."""
        return b"~" + array(replies)[1:] if self.version >= NEWER_VERSION else array(replies)

    def verbatim(self, text: str) -> Reply:
        """Encode *text* as a verbatim string, for display."""
        if self.version < NEWER_VERSION:
            return bulk(text)
        encoded = b"txt:" + text.encode()
        return b"=%d\r\n%b\r\n" % (len(encoded), encoded)

    def result(self, told: Result) -> Reply:
        """Encode a command's result. True becomes ``OK``; False and None become the null reply."""
        match told:
            case str():
                return bulk(told)
            case bool():
                return OK if told else self.null
            case int():
                return integer(told)
            case None:
                return self.null
            case Failure(text=text):
                return LOST if told == TOO_LARGE else error(text)
            case tuple():
                return b"*%d\r\n%b" % (len(told), self.items(told))
            case _:
                assert_never(told)

    def pieces(self, told: Result) -> Pieces:
        """Encode a result in chunks. An empty chunk tells the writer to pause for other work."""
        if is_short(told):
            yield self.result(told)
            return
        yield b""
        if not isinstance(told, tuple):
            yield self.result(told)
            return
        yield array_header(len(told))
        for run in runs_of(told):
            yield from self.pieces(run[0]) if len(run) == 1 else (self.items(run), b"")

    def items(self, told: tuple[Result, ...]) -> bytes:
        """Encode the items of a list, without its header."""
        if {*map(type, told)} == {str}:
            # A list of strings is the most common kind. This shortcut is three times as fast.
            texts = "".join([f"${len(text)}\r\n{text}\r\n" for text in told])  # type: ignore[arg-type]
            if texts.isascii() and PACKED not in texts:
                return texts.encode()
        return b"".join(map(self.result, told))


@dataclass(frozen=True, slots=True)
class ShapedEncoding(Encoding):
    """The encoding for a command whose reply has special types, such as a map or a double."""

    shape: Shape = PLAIN

    @override
    def result(self, told: Result) -> Reply:
        kind, is_newer = self.shape.type, self.version >= NEWER_VERSION
        if isinstance(told, tuple):
            return b"".join(self.pieces(told))
        if isinstance(told, str) and kind is Type.STATUS:
            return simple(told)
        if isinstance(told, str) and kind is Type.DOUBLE and is_newer:
            return b",%b\r\n" % told.encode()
        if told is None and kind in (Type.ARRAY, Type.ROWS) and not is_newer:
            return NO_ARRAY
        return Encoding.result(self, told)

    @override
    def pieces(self, told: Result) -> Pieces:
        if not isinstance(told, tuple):
            yield from Encoding.pieces(self, told)
        elif self.version < NEWER_VERSION:
            # In RESP2, a null array is encoded differently from a null string. So if an item is
            # declared as an array, encode each item according to its declared type.
            if any(item.type is Type.ARRAY for item in self.shape.items):
                yield array_header(len(told))
                yield from self._typed_items(told)
            else:
                yield from Encoding(self.version).pieces(told)
        elif self.shape.type is Type.ROWS:
            items, shape = as_map(told, self.shape)
            yield from self.shaped(shape).pieces(items)
        else:
            sign, together = _AGGREGATES[self.shape.type]
            yield b"%b%d\r\n" % (sign, len(told) // together)
            yield from self._typed_items(told)

    def _typed_items(self, told: tuple[Result, ...]) -> Pieces:
        encodings = cycle([self.shaped(shape) for shape in self.shape.items or (PLAIN,)])
        headers = cycle((array_header(2) if self.shape.type is Type.PAIRS else b"", b""))
        for place, run in enumerate(runs_of(told)):
            yield from (b"",) if place else ()
            if len(run) == 1:
                yield from chain(filter(None, [next(headers)]), next(encodings).pieces(run[0]))
            else:
                yield b"".join([next(headers) + next(encodings).result(item) for item in run])


def as_json(plain: object, *, is_packed: bool) -> bytes:
    """
    Encode *plain* as JSON.

    Binary values in *plain* are in base64. They are left that way if *is_packed* is true, which
    means that the client can read base64. Otherwise each is converted to text in which the bytes
    that are not valid UTF-8 are escaped.
    """
    text = msgspec.json.encode(plain)
    if is_packed or b"\\" not in text or _PACKED_IN_JSON not in text:
        return text
    return msgspec.json.encode(each_text(_for_any_client, plain))


def json_size(plain: object) -> int:
    """Return how many bytes a text or a command takes as JSON, in a message between servers."""
    # Encode into our own buffer. With its internal buffer, msgspec crashes the process when memory
    # runs out.
    buffer = bytearray()
    _JSON.encode_into(plain, buffer)
    return len(buffer)


def _for_any_client(text: str) -> str:
    """
    If *text* is a base64-encoded binary value, convert it to text with escaped bytes.

    The conversion is needed because clients of release 0.3.0 can read only the escaped form.

    If the escaped form would itself be mistaken for a base64 value, return *text* unchanged.
    """
    escaped = as_escaped(text)
    return text if escaped.startswith(PACKED) and bytes_of(escaped) != bytes_of(text) else escaped


def link_and_result(link: int, result: Result, *, is_packed: bool = False) -> Reply:
    """
    Encode an array of two items: *link*, which is a position in the replicated log, and *result*.

    The result is sent as JSON, so that the client can recover its exact type.
    """
    return array([integer(link), bulk(as_json(result_to_plain(result), is_packed=is_packed))])


def link_and_pieces(link: int, result: Result, *, is_packed: bool = False) -> Reply | Pieces:
    """
    Encode an array of two items: the log position *link*, and *result* as JSON.

    A long result is encoded in chunks. A short one is encoded at once, by :func:`link_and_result`.
    """
    if is_short(result):
        return link_and_result(link, result, is_packed=is_packed)
    return _link_and_pieces(link, result, partial(as_json, is_packed=is_packed))


def is_short(result: Result) -> bool:
    """Tell whether *result* is short enough to be encoded in one step."""
    if type(result) is not tuple:
        return type(result) is not str or len(result) <= PIECE_CHARACTERS
    return len(result) <= ITEMS_TOGETHER and estimated_length(result) <= PIECE_CHARACTERS


def estimated_length(result: Result) -> int:
    """
    Return about how many characters *result* has, quickly enough for the event loop.

    Counting a million items would take up to seconds. So a result with over LONG_WORDS parts is not
    examined to its end, and counts as longer than LONG_CHARACTERS.
    """
    length, parts = 0, [result]
    for part in parts:
        if type(part) is tuple and len(parts) + len(part) > LONG_WORDS:
            return length + LONG_CHARACTERS + len(part)
        if type(part) is tuple and tuple in map(type, part):
            parts += part
        else:
            length += characters_of(part)
    return length + len(parts) - 1


def _link_and_pieces(link: int, result: Result, encode: Callable[[object], bytes]) -> Pieces:
    if isinstance(result, str):
        yield b""
        yield array([integer(link), bulk(encode(result))])
        return
    # The header needs the total length of the JSON. So encode the result twice: first to measure
    # it, then to send it. That takes less memory than keeping the whole JSON text.
    size = 0
    for piece in _json_pieces(result, encode):
        size += len(piece)
        yield b""
    yield b"*2\r\n%b$%d\r\n" % (integer(link), size)
    yield from _json_pieces(result, encode)
    yield b"\r\n"


def _json_pieces(result: Result, encode: Callable[[object], bytes]) -> Pieces:
    if not isinstance(result, tuple) or is_short(result):
        yield encode(result_to_plain(result))
        return
    for place, run in enumerate(runs_of(result)):
        yield b"," if place else b"["
        if len(run) == 1:
            yield from _json_pieces(run[0], encode)
        else:
            are_texts = {*map(type, run)} == {str}
            yield encode(run if are_texts else result_to_plain(run))[1:-1]
    yield b"]"


def runs_of(items: tuple[Result, ...]) -> Iterator[tuple[Result, ...]]:
    """Yield *items* in groups, each of which is short or has only one item."""
    for begin in range(0, len(items), ITEMS_TOGETHER):
        run = items[begin : begin + ITEMS_TOGETHER]
        if len(run) == 1 or is_short(run):
            yield run
        else:
            yield from runs_of(run[: len(run) // 2])
            yield from runs_of(run[len(run) // 2 :])
