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
from multipaxos.thresholds import LARGE_ARGUMENT_COUNT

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
UNAUTHENTICATED_ARGUMENTS_MAX = 10
"""The limit on the number of arguments before authentication, as in Redis."""
UNAUTHENTICATED_ARGUMENT_BYTES_MAX = 16 * 1024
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

RAISE_LIMIT_ADVICE = "raise limits.value_bytes_max"
SEND_LESS_ADVICE = "send it in parts"
# Both the server and our Redis proxy parse requests with this module.
ADD_MEMORY_ADVICE = "send it in parts, or give the server and the proxy more memory"

_HEADER_BYTES_MAX = 32
_BLOCK_BYTES = 2**20
"""
The size, in bytes, of the blocks that hold unread input. Blocks are used because a single large
buffer would have to be copied whenever bytes are removed from it.
"""
_SPLIT_CHUNK_BYTES = 4096
"""The most bytes of input that the reader splits into lines in one go."""
_SPLIT_ARGUMENTS_MIN = 16
"""
The minimum number of arguments that are parsed by splitting at line endings. For fewer, reading
each header is just as quick.
"""
_LINE_COUNTS = {b"*%d" % count: 1 + 2 * count for count in range(1, 100)}
"""
Maps the first line of a request, such as ``*3``, to the number of lines in that request. The number
assumes that no argument contains a line ending.
"""

_COMMAND_NAME = re.compile(rb"\*[0-9]+\r\n\$[0-9]+\r\n([^\r]{,32})\r\n")
_NAME_END_BYTES_MAX = 64
"""The name of a command ends within this many bytes of the start of its request."""
_ARRAY = ord("*")
_TLS_HANDSHAKE_BYTE = 0x16
"""
The first byte of a TLS handshake. No command begins with this byte, so a client that sends it gets
an error at once. Otherwise that client would wait for ever.
"""
_USUAL_HEADER = re.compile(rb"([$*])([1-9][0-9]{,8})\r\n")
_NUMBER = re.compile(rb"0|-?[1-9][0-9]*")

# Declared as Any because the type hint of pack_command is wrong: it allows only a tuple of one
# element, although the function accepts tuples of any length.
_encode_request: Any = hiredis.pack_command


class RequestError(Exception):
    """The input is not a valid request; the message matches Redis'."""


class TooLargeError(Exception):
    """An oversized request was skipped; the next one can be read."""

    def __init__(self, reason: str, name: bytes) -> None:
        """*name* is the command's name, or empty if it is unknown."""
        super().__init__(reason)
        self.name = name


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestLimits:
    """
    The size limits of requests.

    A request that exceeds them gets an error. If *is_unauthenticated* is true, the limits are for
    clients that have not logged in, and such a client is also disconnected.
    """

    arguments_max: int
    argument_bytes_max: int
    request_bytes_max: int = COMMAND_BYTES_MAX
    is_unauthenticated: bool = False

    @property
    def remedy_for_bytes(self) -> str:
        """What a client is advised to do if its request has too many bytes."""
        if self.request_bytes_max >= COMMAND_BYTES_MAX:
            return SEND_LESS_ADVICE
        return ADD_MEMORY_ADVICE

    @property
    def remedy_for_arguments(self) -> str:
        """What a client is advised to do if its request has too many arguments."""
        return SEND_LESS_ADVICE if self.arguments_max >= ARGUMENTS_MAX else ADD_MEMORY_ADVICE


def request_limits(value_bytes_max: int, memory_bytes: int) -> RequestLimits:
    """Return the size limits of requests, for a process with *memory_bytes* bytes of memory."""
    return RequestLimits(
        arguments_max=min(ARGUMENTS_MAX, memory_bytes // MEMORY_PER_ARGUMENT),
        argument_bytes_max=max(ARGUMENT_BYTES_MAX, value_bytes_max),
        request_bytes_max=min(COMMAND_BYTES_MAX, memory_bytes // MEMORY_PER_BYTE),
    )


def too_large_message(size: int, unit: str, limit: int, remedy: str) -> str:
    """Return the error text for an oversized request. *size* and *limit* are both in *unit*."""
    return f"the request is too large: it has {size} {unit}, and {limit} is the most: {remedy}"


DEFAULT_LIMITS = RequestLimits(arguments_max=ARGUMENTS_MAX, argument_bytes_max=ARGUMENT_BYTES_MAX)
UNAUTHENTICATED_LIMITS = RequestLimits(
    arguments_max=UNAUTHENTICATED_ARGUMENTS_MAX,
    argument_bytes_max=UNAUTHENTICATED_ARGUMENT_BYTES_MAX,
    is_unauthenticated=True,
)


class RequestReader:
    """Splits a byte stream into requests."""

    def __init__(self, limits: RequestLimits = DEFAULT_LIMITS) -> None:
        self.limits = limits
        """The limits may be changed between requests."""
        self._buffer = bytearray()
        """The received bytes that are being parsed."""
        self._request_offset = 0
        """The offset of the next request in the buffer."""
        self._headers = _HeaderScanner()
        """How far the headers of the next request have been read."""
        self._parsed_ahead: deque[tuple[list[bytes], int]] = deque()
        """Requests that were parsed in advance, each paired with its length in bytes."""
        self._backlog: list[bytearray] = []
        """Further received bytes, in blocks, that have not been moved into ``_buffer`` yet."""
        self._backlog_bytes = 0

    def __len__(self) -> int:
        """Return the number of unconsumed bytes."""
        return len(self._buffer) - self._request_offset + self._backlog_bytes

    @property
    def has_partial_request(self) -> bool:
        """Whether the reader has the beginning of a request, and is waiting for the rest."""
        return self._headers.argument_count is not None

    def feed(self, received: bytes) -> None:
        """Add the bytes that were *received*."""
        del self._buffer[: self._request_offset]
        self._request_offset = 0
        if not self._backlog and len(self._buffer) < _BLOCK_BYTES:
            self._buffer += received
            return
        if not self._backlog or len(self._backlog[-1]) >= _BLOCK_BYTES:
            self._backlog.append(bytearray())
        self._backlog[-1] += received
        self._backlog_bytes += len(received)

    def clear(self) -> None:
        """Drop all that was received."""
        self._buffer = bytearray()
        self._request_offset = 0
        self._headers = _HeaderScanner()
        self._parsed_ahead.clear()
        self._backlog = []
        self._backlog_bytes = 0

    def next_request(self) -> list[bytes] | None:
        """
        Return the arguments of the next request, or None if it has not fully arrived.

        An empty list is not a request. It is sometimes returned in the middle of a request with
        very many arguments, so that the caller can pause. The caller must then call this again.

        Raises TooLargeError after skipping a request that exceeds the limits. Raises RequestError
        for invalid input, after which nothing more can be read.
        """
        if self._parsed_ahead:
            first, length = self._parsed_ahead.popleft()
            self._request_offset += length
            return first
        while self._request_offset < len(self._buffer) or (
            self._backlog and self._refill_from_backlog()
        ):
            is_array = (
                self._headers.argument_count is not None
                or self._buffer[self._request_offset] == _ARRAY
            )
            request = self._next_array() if is_array else self._next_inline_command()
            # An empty request is not returned: as in Redis, it is ignored and gets no reply.
            if request or (request is None and not self._refill_from_backlog()):
                return request
            if (self._headers.argument_count or 0) > LARGE_ARGUMENT_COUNT:
                return []
        return None

    def _refill_from_backlog(self) -> bool:
        """Move a block from the backlog to the buffer; return whether that added anything."""
        block = self._backlog.pop(0) if self._backlog else b""
        self._backlog_bytes -= len(block)
        del self._buffer[: self._request_offset]
        self._request_offset = 0
        self._buffer += block
        return bool(block)

    # -- arrays ------------------------------------------------------------------------------------

    def _next_array(self) -> list[bytes] | None:
        # Parse several requests in advance only if the client has logged in. Before that, any
        # request might be an AUTH, which changes the limits for the requests after it.
        if self._headers.argument_count is None and not self.limits.is_unauthenticated:
            self._split_ahead()
        return self.next_request() if self._parsed_ahead else self._parse_by_headers()

    def _split_ahead(self) -> None:
        """
        Parse the next requests quickly into ``_parsed_ahead``, by splitting at line endings.

        Stop at the first request that is too long, is incomplete, or cannot be parsed in this way.
        """
        chunk = bytes(
            self._buffer[self._request_offset : self._request_offset + _SPLIT_CHUNK_BYTES]
        )
        limits = self.limits
        lines = chunk.split(b"\r\n")
        first = 0
        offset = 0
        while (count := _LINE_COUNTS.get(lines[first])) and first + count < len(lines):
            # Skip the array's header. After it, the lines alternate between length and argument.
            request = lines[first + 2 : first + count : 2]
            encoded = _encode_request(tuple(request))
            is_large = (
                len(encoded) > limits.argument_bytes_max or len(request) > limits.arguments_max
            )
            if is_large or not chunk.startswith(encoded, offset):
                return
            self._parsed_ahead.append((request, len(encoded)))
            first += count
            offset += len(encoded)

    def _parse_by_headers(self) -> list[bytes] | None:
        """Return the next request once it is complete; skip it if it is too large."""
        headers = self._headers
        begin = self._request_offset
        end = headers.scan(self._buffer, begin, self.limits)
        if headers.limit_error is not None:
            if headers.name is None:
                name_match = _COMMAND_NAME.match(self._buffer, begin)
                if not (name_match or end or len(self._buffer) - begin >= _NAME_END_BYTES_MAX):
                    return None
                headers.name = bytes(name_match[1]) if name_match else b""
            self._request_offset += headers.discard(len(self._buffer) - begin)
        if end is None:
            return None
        self._headers = _HeaderScanner()
        if headers.limit_error is not None:
            raise TooLargeError(headers.limit_error, headers.name or b"")
        request: list[bytes] = []
        with memoryview(self._buffer) as buffer:
            for start, stop, is_group in headers.spans:
                span = bytes(buffer[begin + start : begin + stop])
                if is_group:
                    request += span.split(b"\r\n")[1::2]  # Every other line is a header.
                else:
                    request.append(span)
        # Release the bytes now: the client may send nothing more for minutes.
        del self._buffer[:end]
        self._request_offset = 0
        return request

    # -- lines -------------------------------------------------------------------------------------

    def _next_inline_command(self) -> list[bytes] | None:
        if self._buffer[self._request_offset] == _TLS_HANDSHAKE_BYTE:
            raise RequestError("Protocol error: this server takes no TLS")
        end = self._buffer.find(b"\n", self._request_offset, self._request_offset + LINE_BYTES_MAX)
        if end < 0:
            if len(self._buffer) - self._request_offset >= LINE_BYTES_MAX:
                raise RequestError("Protocol error: too big inline request")
            return None
        line = bytes(self._buffer[self._request_offset : end])
        has_quotes = b'"' in line or b"'" in line
        arguments = split_quoted(line) if has_quotes else line.split()
        if arguments is None:
            raise RequestError("Protocol error: unbalanced quotes in request")
        self._request_offset = end + 1
        return arguments


@dataclass(slots=True)
class _HeaderScanner:
    """Reads the headers of one request as its bytes arrive, to find where each argument lies."""

    argument_count: int | None = None
    """The number of arguments that the request announces; None until that is read."""
    limit_error: str | None = None
    """The error text if the request exceeds a limit and is being skipped; otherwise None."""
    spans: list[tuple[int, int, bool]] = field(default_factory=list)
    """
    The start and the end of each argument so far, and a flag. If the flag is true, the span covers
    several short arguments, including their headers.
    """
    name: bytes | None = None
    """The command name of an oversized request, saved before the request's bytes are dropped."""
    _arguments_read: int = 0
    """The number of arguments whose headers have been read."""
    _header_offset: int = 0
    """
    The offset of the next header from the start of the request. Bytes of the request that were
    dropped from the buffer are not counted.
    """
    _discarded_bytes: int = 0
    """How many bytes of an oversized request have been dropped."""
    _is_splitting: bool = True
    """
    Whether to try splitting at line endings again. Once that has failed, the rest of this request
    is read header by header.
    """

    def scan(self, buffer: bytearray, begin: int, limits: RequestLimits) -> int | None:
        """Return the end of the request that starts at *begin*, or None while it is incomplete."""
        if self.argument_count is None and not self._read_argument_count(buffer, begin, limits):
            return None
        assert self.argument_count is not None, "the parser is inside a request"
        while begin + self._header_offset <= len(buffer):
            arguments_left = self.argument_count - self._arguments_read
            if not arguments_left:
                return begin + self._header_offset
            if (
                self._is_splitting
                and arguments_left >= _SPLIT_ARGUMENTS_MIN
                and self._scan_short_arguments(buffer, begin, arguments_left, limits)
            ):
                continue
            header = _read_header(buffer, begin + self._header_offset, b"$")
            if header is None:
                return None
            length, offset = header
            if length < 0:
                raise RequestError("Protocol error: invalid bulk length")
            if length > limits.argument_bytes_max:
                unit = "bytes in one argument"
                limit = limits.argument_bytes_max
                self._reject_oversized(length, unit, limit, RAISE_LIMIT_ADVICE, limits)
            # As in Redis, the two bytes that end an argument are not checked.
            self._header_offset = offset + length + len(b"\r\n") - begin
            self._arguments_read += 1
            size = self._discarded_bytes + self._header_offset
            limit = limits.request_bytes_max
            if size > limit:
                self._reject_oversized(
                    size, "bytes or more", limit, limits.remedy_for_bytes, limits
                )
            if self.limit_error is None:
                self.spans.append((offset - begin, offset - begin + length, False))
        return None

    def _scan_short_arguments(
        self, buffer: bytearray, begin: int, arguments_left: int, limits: RequestLimits
    ) -> bool:
        """
        Try to read many short arguments at once by splitting at line endings; return True if done.

        *arguments_left* is the number of arguments that the request still has to supply.
        """
        start = self._header_offset
        stop = start + min(_SPLIT_CHUNK_BYTES, limits.argument_bytes_max)
        if self.limit_error is not None or stop > limits.request_bytes_max:
            return False
        chunk = bytes(buffer[begin + start : begin + stop])
        arguments = chunk.split(b"\r\n", 2 * arguments_left)[1:-1:2]
        if len(arguments) < _SPLIT_ARGUMENTS_MIN:
            # There are too few arguments to be worth splitting. If the chunk was cut short by the
            # end of the input, more may arrive, so try again later. Otherwise give up on splitting.
            self._is_splitting = len(chunk) < stop - start
            return False
        _array_header, _, encoded = _encode_request(tuple(arguments)).partition(b"\r\n")
        if not chunk.startswith(encoded):
            self._is_splitting = False
            return False
        self._arguments_read += len(arguments)
        self._header_offset += len(encoded)
        self.spans.append((start, self._header_offset, True))
        return True

    def _read_argument_count(self, buffer: bytearray, begin: int, limits: RequestLimits) -> bool:
        """Read the number of arguments; return false if more bytes must arrive first."""
        header = _read_header(buffer, begin, b"*")
        if header is None:
            return False
        count, offset = header
        self.argument_count = max(0, count)
        self._header_offset = offset - begin
        limit = limits.arguments_max
        if count > limit:
            self._reject_oversized(count, "arguments", limit, limits.remedy_for_arguments, limits)
        return True

    def discard(self, length: int) -> int:
        """
        Return how many bytes the caller must drop from the buffer, and count them as dropped.

        *length* is the number of unconsumed bytes in the buffer.
        """
        discarded_bytes = min(self._header_offset, length)
        self._header_offset -= discarded_bytes
        self._discarded_bytes += discarded_bytes
        return discarded_bytes

    def _reject_oversized(
        self, size: int, unit: str, limit: int, remedy: str, limits: RequestLimits
    ) -> None:
        """Mark the request to be skipped; raise RequestError if the connection must close."""
        kind = "bulk"
        skipped_max = SKIPPED_BYTES_MAX
        if unit == "arguments":
            kind = "multibulk"
            skipped_max = SKIPPED_ARGUMENTS_MAX
        if limits.is_unauthenticated:
            raise RequestError(f"Protocol error: unauthenticated {kind} length")
        if size > skipped_max:
            raise RequestError(f"Protocol error: invalid {kind} length")
        if self.limit_error is None:
            self.limit_error = too_large_message(size, unit, limit, remedy)


def _read_header(buffer: bytearray, offset: int, type_byte: bytes) -> tuple[int, int] | None:
    """
    Parse the header at *offset*, which must begin with *type_byte*.

    Return the number in the header and the offset of its end, or None if it is incomplete.
    """
    match = _USUAL_HEADER.match(buffer, offset)
    if match and match[1] == type_byte:
        return int(match[2]), match.end()
    header = bytes(buffer[offset : offset + _HEADER_BYTES_MAX])
    if not header:
        return None
    if not header.startswith(type_byte):
        is_printable = ord(" ") <= header[0] <= ord("~")
        got = chr(header[0]) if is_printable else f"\\x{header[0]:02x}"
        raise RequestError(f"Protocol error: expected '{type_byte.decode()}', got '{got}'")
    number, end, _ = header[1:].partition(b"\r\n")
    kind = "multibulk" if type_byte == b"*" else "bulk"
    if not end and len(header) < _HEADER_BYTES_MAX:
        return None
    if not end:
        raise RequestError(f"Protocol error: too big {kind.replace('multi', 'm')} count string")
    if not _NUMBER.fullmatch(number):
        raise RequestError(f"Protocol error: invalid {kind} length")
    return int(number), offset + 1 + len(number) + len(end)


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
    line = line.lstrip()
    words = []
    offset = 0
    while offset < len(line):
        word = _WORD.match(line, offset)
        if word is None:
            return None
        bare, double, single = word.groups(b"")
        words.append(bare + _ESCAPE.sub(_unescape, double) + single.replace(b"\\'", b"'"))
        offset = word.end()
    return words


def _unescape(escape: re.Match[bytes]) -> bytes:
    hex_digits, character = escape.groups(b"")
    if hex_digits:
        return bytes.fromhex(hex_digits.decode())
    return _ESCAPED.get(character, character)
