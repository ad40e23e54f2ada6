"""
Parses a connection's bytes into requests: arrays of bulk strings, and inline commands.

The general method reads a request one header (``*3``, ``$5``) at a time. It reports invalid input
with the same messages as Redis, and it allocates no memory for bytes that have not arrived yet.

For short requests, a much quicker method is tried first: split the bytes at each line ending, and
accept the result if encoding it again gives exactly the same bytes. The quick method is also tried
on consecutive short arguments within a long request.

An oversized request is skipped: its headers are read, but none of its bytes are kept. The client
gets an error, and the connection stays open.
"""

import re
from collections import deque
from dataclasses import dataclass, field
from typing import Any

import hiredis

from multipaxos.machines.texts.sizes import COMMAND_BYTES_MAX
from multipaxos.thresholds import LONG_WORDS

ARGUMENTS_MAX = 1024 * 1024
"""A request has at most this many arguments, the command's name included."""
ARGUMENT_BYTES_MAX = 1024 * 1024
"""
The maximum size of an argument, in bytes. If the setting ``limits.value_bytes_max`` is higher, the
setting applies instead.
"""
MEMORY_PER_BYTE = 12
"""The bytes of memory needed for each byte of a request, which is copied several times."""
MEMORY_PER_ARGUMENT = 1024
"""The bytes of memory that the process needs for each argument of a request."""
LINE_BYTES_MAX = 64 * 1024
"""The size limit of an inline command, including its line ending."""
STRANGERS_ARGUMENTS_MAX = 10
"""The limit on the number of arguments before authentication, as in Redis."""
STRANGERS_ARGUMENT_BYTES_MAX = 16 * 1024
"""The size limit of an argument before authentication, as in Redis."""
SKIPPED_ARGUMENTS_MAX = 2**31 - 1
"""
The largest number of arguments for which an oversized request is merely skipped. If a request
announces more, the connection is closed, as in Redis.
"""
SKIPPED_BYTES_MAX = 512 * 1024 * 1024
"""
The largest size, in bytes, for which an oversized request is merely skipped. If a request is
larger, the connection is closed, as in Redis.
"""

RAISE_VALUE_LIMIT = "raise limits.value_bytes_max"
SEND_LESS = "send it in parts"
ADD_MEMORY = "send it in parts, or give the server and the proxy more memory"

_HEADER_BYTES_MAX = 32
_BLOCK_BYTES = 2**20
"""
The size, in bytes, of the blocks that hold unread input. Blocks are used because a single large
buffer would have to be copied whenever bytes are removed from it.
"""
_PIECE_BYTES = 4096
"""The most bytes of input that the reader splits into lines in one go."""
_RUN_MIN = 16
"""
The minimum number of arguments that are parsed by splitting at line endings. For fewer, reading
each header is just as quick.
"""
_LINES = {b"*%d" % count: 1 + 2 * count for count in range(1, 100)}
"""
Maps the first line of a request, such as ``*3``, to the number of lines in that request. The number
assumes that no argument contains a line ending.
"""

_NAME = re.compile(rb"\*[0-9]+\r\n\$[0-9]+\r\n([^\r]{,32})\r\n")
_NAMED_WITHIN_BYTES = 64
"""The name of a command ends within this many bytes of the start of its request."""
_ARRAY = ord("*")
_TLS = 0x16
"""
The first byte of a TLS handshake. No command begins with this byte, so a client that sends it gets
an error at once. Otherwise that client would wait for ever.
"""
_USUAL_HEADER = re.compile(rb"([$*])([1-9][0-9]{,8})\r\n")
_NUMBER = re.compile(rb"0|-?[1-9][0-9]*")

# Declared as Any because the type hint of pack_command is wrong: it allows only a tuple of one
# element, although the function accepts tuples of any length.
_pack: Any = hiredis.pack_command


class RequestError(Exception):
    """The input is not a valid request; the message matches Redis'."""


class TooLargeError(Exception):
    """An oversized request was skipped; the next one can be read."""

    def __init__(self, reason: str, name: bytes) -> None:
        """Store the *reason* and the command's *name*. An unknown name is given as empty bytes."""
        super().__init__(reason)
        self.name = name


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """
    The size limits of requests.

    A request that exceeds them gets an error. If *are_strangers* is true, the limits are for
    clients that have not logged in, and such a client is also disconnected.
    """

    arguments_max: int
    argument_bytes_max: int
    request_bytes_max: int = COMMAND_BYTES_MAX
    are_strangers: bool = False

    @property
    def remedy_for_bytes(self) -> str:
        """What a client is advised to do if its request has too many bytes."""
        return SEND_LESS if self.request_bytes_max >= COMMAND_BYTES_MAX else ADD_MEMORY

    @property
    def remedy_for_arguments(self) -> str:
        """What a client is advised to do if its request has too many arguments."""
        return SEND_LESS if self.arguments_max >= ARGUMENTS_MAX else ADD_MEMORY


def limits_for(value_bytes_max: int, memory_bytes: int) -> Limits:
    """Return the size limits of requests, for a process with *memory_bytes* bytes of memory."""
    return Limits(
        arguments_max=min(ARGUMENTS_MAX, memory_bytes // MEMORY_PER_ARGUMENT),
        argument_bytes_max=max(ARGUMENT_BYTES_MAX, value_bytes_max),
        request_bytes_max=min(COMMAND_BYTES_MAX, memory_bytes // MEMORY_PER_BYTE),
    )


def too_large(size: int, what: str, most: int, remedy: str) -> str:
    """
    Return the error text for an oversized request.

    *size* is the size of the request, and *most* is the limit. *what* names the unit of both.
    """
    return f"the request is too large: it has {size} {what}, and {most} is the most: {remedy}"


LIMITS = Limits(arguments_max=ARGUMENTS_MAX, argument_bytes_max=ARGUMENT_BYTES_MAX)
LIMITS_OF_STRANGERS = Limits(
    arguments_max=STRANGERS_ARGUMENTS_MAX,
    argument_bytes_max=STRANGERS_ARGUMENT_BYTES_MAX,
    are_strangers=True,
)


class RequestReader:
    """Splits a byte stream into requests."""

    def __init__(self, limits: Limits = LIMITS) -> None:
        """Start with an empty buffer. The *limits* may be changed between requests."""
        self.limits = limits
        self._stream = bytearray()
        """The received bytes that are being parsed."""
        self._begin = 0
        """The offset of the next request in the stream."""
        self._headers = _Headers()
        """How far the headers of the next request have been read."""
        self._ready: deque[tuple[list[bytes], int]] = deque()
        """Requests that were parsed in advance, each paired with its length in bytes."""
        self._backlog: list[bytearray] = []
        """Further received bytes, in blocks, that have not been moved into ``_stream`` yet."""
        self._backlog_bytes = 0

    def __len__(self) -> int:
        """Return the number of unconsumed bytes."""
        return len(self._stream) - self._begin + self._backlog_bytes

    @property
    def is_within_request(self) -> bool:
        """Whether the reader has the beginning of a request, and is waiting for the rest."""
        return self._headers.arguments is not None

    def feed(self, received: bytes) -> None:
        """Add the bytes that were *received*."""
        del self._stream[: self._begin]
        self._begin = 0
        if not self._backlog and len(self._stream) < _BLOCK_BYTES:
            self._stream += received
            return
        if not self._backlog or len(self._backlog[-1]) >= _BLOCK_BYTES:
            self._backlog.append(bytearray())
        self._backlog[-1] += received
        self._backlog_bytes += len(received)

    def clear(self) -> None:
        """Drop all that was received."""
        self._stream, self._begin, self._headers = bytearray(), 0, _Headers()
        self._ready.clear()
        self._backlog, self._backlog_bytes = [], 0

    def next_request(self) -> list[bytes] | None:
        """
        Return the arguments of the next request, or None if it has not fully arrived.

        An empty list is not a request. It is sometimes returned in the middle of a request with
        very many arguments, so that the caller can pause. The caller must then call this again.

        Raises TooLargeError after skipping a request that exceeds the limits. Raises RequestError
        for invalid input, after which nothing more can be read.
        """
        if self._ready:
            first, length = self._ready.popleft()
            self._begin += length
            return first
        while self._begin < len(self._stream) or (self._backlog and self._take_block()):
            is_array = self._headers.arguments is not None or self._stream[self._begin] == _ARRAY
            request = self._next_array() if is_array else self._next_line()
            # An empty request is not returned: as in Redis, it is ignored and gets no reply.
            if request or (request is None and not self._take_block()):
                return request
            if (self._headers.arguments or 0) > LONG_WORDS:
                return []
        return None

    def _take_block(self) -> bool:
        """Move a block from the backlog to the stream; return whether that added anything."""
        block = self._backlog.pop(0) if self._backlog else b""
        self._backlog_bytes -= len(block)
        del self._stream[: self._begin]
        self._begin = 0
        self._stream += block
        return bool(block)

    # -- arrays ------------------------------------------------------------------------------------

    def _next_array(self) -> list[bytes] | None:
        # Parse several requests in advance only if the client has logged in. Before that, any
        # request might be an AUTH, which changes the limits for the requests after it.
        if self._headers.arguments is None and not self.limits.are_strangers:
            self._split_ahead()
        return self.next_request() if self._ready else self._follow_headers()

    def _split_ahead(self) -> None:
        """
        Parse the next requests quickly, by splitting at line endings, and queue them in ``_ready``.

        Stop at the first request that is too long, is incomplete, or cannot be parsed in this way.
        """
        piece, limits = bytes(self._stream[self._begin : self._begin + _PIECE_BYTES]), self.limits
        lines, first, offset = piece.split(b"\r\n"), 0, 0
        while (count := _LINES.get(lines[first])) and first + count < len(lines):
            request = lines[first + 2 : first + count : 2]
            packed = _pack(tuple(request))
            is_large = (
                len(packed) > limits.argument_bytes_max or len(request) > limits.arguments_max
            )
            if is_large or not piece.startswith(packed, offset):
                return
            self._ready.append((request, len(packed)))
            first, offset = first + count, offset + len(packed)

    def _follow_headers(self) -> list[bytes] | None:
        """Return the next request once it is complete; skip it if it is too large."""
        headers, begin = self._headers, self._begin
        end = headers.follow(self._stream, begin, self.limits)
        if headers.excess is not None:
            if headers.name is None:
                named = _NAME.match(self._stream, begin)
                if not (named or end or len(self._stream) - begin >= _NAMED_WITHIN_BYTES):
                    return None
                headers.name = bytes(named[1]) if named else b""
            self._begin += headers.forget(len(self._stream) - begin)
        if end is None:
            return None
        self._headers = _Headers()
        if headers.excess is not None:
            raise TooLargeError(headers.excess, headers.name or b"")
        request: list[bytes] = []
        with memoryview(self._stream) as stream:
            for start, stop, is_run in headers.spans:
                span = bytes(stream[begin + start : begin + stop])
                request += span.split(b"\r\n")[1::2] if is_run else (span,)
        # Release the bytes now: the client may send nothing more for minutes.
        del self._stream[:end]
        self._begin = 0
        return request

    # -- lines -------------------------------------------------------------------------------------

    def _next_line(self) -> list[bytes] | None:
        if self._stream[self._begin] == _TLS:
            raise RequestError("Protocol error: this server takes no TLS")
        end = self._stream.find(b"\n", self._begin, self._begin + LINE_BYTES_MAX)
        if end < 0:
            if len(self._stream) - self._begin >= LINE_BYTES_MAX:
                raise RequestError("Protocol error: too big inline request")
            return None
        line = bytes(self._stream[self._begin : end])
        words = split_quoted(line) if b'"' in line or b"'" in line else line.split()
        if words is None:
            raise RequestError("Protocol error: unbalanced quotes in request")
        self._begin = end + 1
        return words


@dataclass(slots=True)
class _Headers:
    """Reads the headers of one request as its bytes arrive, to find where each argument lies."""

    arguments: int | None = None
    """The number of arguments that the request announces; None until that is read."""
    excess: str | None = None
    """The error text if the request exceeds a limit and is being skipped; otherwise None."""
    spans: list[tuple[int, int, bool]] = field(default_factory=list)
    """
    The start and the end of each argument so far, and a flag. If the flag is true, the span covers
    several short arguments, including their headers.
    """
    name: bytes | None = None
    """The command name of an oversized request, saved before the request's bytes are dropped."""
    _passed: int = 0
    """The number of arguments whose headers have been read."""
    _place: int = 0
    """
    The offset of the next header from the start of the request. Bytes of the request that were
    dropped from the buffer are not counted.
    """
    _forgotten: int = 0
    """How many bytes of an oversized request have been dropped."""
    _is_splitting: bool = True
    """
    Whether to try splitting at line endings again. Once that has failed, the rest of this request
    is read header by header.
    """

    def follow(self, stream: bytearray, begin: int, limits: Limits) -> int | None:
        """Return the end of the request that starts at *begin*, or None while it is incomplete."""
        if self.arguments is None and not self._begin(stream, begin, limits):
            return None
        assert self.arguments is not None, "it has begun"
        while begin + self._place <= len(stream):
            left = self.arguments - self._passed
            if not left:
                return begin + self._place
            if (
                self._is_splitting
                and left >= _RUN_MIN
                and self._pass_run(stream, begin, left, limits)
            ):
                continue
            header = _read_header(stream, begin + self._place, b"$")
            if header is None:
                return None
            length, place = header
            if length < 0:
                raise RequestError("Protocol error: invalid bulk length")
            if length > limits.argument_bytes_max:
                what, most = "bytes in one argument", limits.argument_bytes_max
                self._exceed(length, what, most, RAISE_VALUE_LIMIT, limits)
            # As in Redis, the two bytes that end an argument are not checked.
            self._place = place + length + len(b"\r\n") - begin
            self._passed += 1
            if (size := self._forgotten + self._place) > (most := limits.request_bytes_max):
                self._exceed(size, "bytes or more", most, limits.remedy_for_bytes, limits)
            if self.excess is None:
                self.spans.append((place - begin, place - begin + length, False))
        return None

    def _pass_run(self, stream: bytearray, begin: int, left: int, limits: Limits) -> bool:
        """
        Try to read many short arguments at once by splitting at line endings; return True if done.

        *left* is the number of arguments that the request still has to supply.
        """
        start, stop = self._place, self._place + min(_PIECE_BYTES, limits.argument_bytes_max)
        if self.excess is not None or stop > limits.request_bytes_max:
            return False
        piece = bytes(stream[begin + start : begin + stop])
        arguments = piece.split(b"\r\n", 2 * left)[1:-1:2]
        if len(arguments) < _RUN_MIN:
            # There are too few arguments to be worth splitting. If ``piece`` was cut short by the
            # end of the input, more may arrive, so try again later. Otherwise give up on splitting.
            self._is_splitting = len(piece) < stop - start
            return False
        packed = _pack(tuple(arguments)).partition(b"\r\n")[2]
        if not piece.startswith(packed):
            self._is_splitting = False
            return False
        self._passed += len(arguments)
        self._place += len(packed)
        self.spans.append((start, self._place, True))
        return True

    def _begin(self, stream: bytearray, begin: int, limits: Limits) -> bool:
        """Read the number of arguments; return false if more bytes must arrive first."""
        header = _read_header(stream, begin, b"*")
        if header is None:
            return False
        count, place = header
        self.arguments, self._place = max(0, count), place - begin
        if count > (most := limits.arguments_max):
            self._exceed(count, "arguments", most, limits.remedy_for_arguments, limits)
        return True

    def forget(self, length: int) -> int:
        """
        Return how many bytes the caller must drop from the buffer, and count them as dropped.

        *length* is the number of unconsumed bytes in the buffer.
        """
        forgotten = min(self._place, length)
        self._place -= forgotten
        self._forgotten += forgotten
        return forgotten

    def _exceed(self, size: int, what: str, most: int, remedy: str, limits: Limits) -> None:
        """Mark the request to be skipped; raise RequestError if the connection must close."""
        kind, passed_max = "bulk", SKIPPED_BYTES_MAX
        if what == "arguments":
            kind, passed_max = "multibulk", SKIPPED_ARGUMENTS_MAX
        if limits.are_strangers:
            raise RequestError(f"Protocol error: unauthenticated {kind} length")
        if size > passed_max:
            raise RequestError(f"Protocol error: invalid {kind} length")
        if self.excess is None:
            self.excess = too_large(size, what, most, remedy)


def _read_header(stream: bytearray, place: int, mark: bytes) -> tuple[int, int] | None:
    """
    Parse the header at the offset *place*, which must begin with the byte *mark*.

    Return the number in the header and the offset of its end, or None if it is incomplete.
    """
    if (usual := _USUAL_HEADER.match(stream, place)) and usual[1] == mark:
        return int(usual[2]), usual.end()
    found = bytes(stream[place : place + _HEADER_BYTES_MAX])
    if not found:
        return None
    if not found.startswith(mark):
        got = chr(found[0]) if 32 <= found[0] < 127 else f"\\x{found[0]:02x}"  # noqa: PLR2004
        raise RequestError(f"Protocol error: expected '{mark.decode()}', got '{got}'")
    number, end, _ = found[1:].partition(b"\r\n")
    kind = "multibulk" if mark == b"*" else "bulk"
    if not end and len(found) < _HEADER_BYTES_MAX:
        return None
    if not end:
        raise RequestError(f"Protocol error: too big {kind.replace('multi', 'm')} count string")
    if not _NUMBER.fullmatch(number):
        raise RequestError(f"Protocol error: invalid {kind} length")
    return int(number), place + 1 + len(number) + len(end)


# -- quotes in inline commands ---------------------------------------------------------------------

_WORD = re.compile(
    rb"""
    (?P<bare>[^\s"']*+)
    (?: "(?P<double>(?:\\.|[^"\\])*)" | '(?P<single>(?:[^'\\]|\\'|\\(?!'))*)' )?
    (?:\s+|\Z)
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def split_quoted(line: bytes) -> list[bytes] | None:
    r"""
    Return the unquoted words of *line*, or None if its quotes are unbalanced.

    Between double quotes a backslash introduces ``\n``, ``\xff`` and the like.
    """
    line, words, place = line.lstrip(), [], 0
    while place < len(line):
        word = _WORD.match(line, place)
        if word is None:
            return None
        bare, double, single = word.groups(b"")
        words.append(bare + _ESCAPE.sub(_unescaped, double) + single.replace(b"\\'", b"'"))
        place = word.end()
    return words


def _unescaped(escape: re.Match[bytes]) -> bytes:
    if escape[1] is not None:
        return bytes.fromhex(escape[1].decode())
    return _ESCAPED.get(escape[2], escape[2])
