"""Tests the incremental parser for clients' RESP requests: its results, errors and limits."""

import tracemalloc
from contextlib import suppress
from math import inf

import pytest
from harness.allocations import start_tracing
from harness.virtual.clients import request
from hypothesis import example, given
from hypothesis import strategies as st

from multipaxos.front_end.commands import request_reader
from multipaxos.front_end.commands.request_reader import (
    ARGUMENT_BYTES_MAX,
    ARGUMENTS_MAX,
    DEFAULT_LIMITS,
    LINE_BYTES_MAX,
    UNAUTHENTICATED_LIMITS,
    RequestError,
    RequestLimits,
    RequestReader,
    TooLargeError,
    request_limits,
    split_quoted,
)

# Bytes that a parser could mistake for a header, even inside a value.
RESP_FRAGMENTS = st.sampled_from(
    [b"*", b"*1\r\n", b"*99999", b"%100000\r\n", b"$3\r\n", b"\r\n", b"+", b"*2\r\n*9", b"~", b">7"]
)
VALUES = st.one_of(st.binary(max_size=20), st.lists(RESP_FRAGMENTS, max_size=6).map(b"".join))
ARRAYS = st.lists(VALUES, min_size=1, max_size=5)
INLINE_COMMANDS = st.lists(
    st.from_regex(rb"[A-Za-z0-9:$%]{1,8}", fullmatch=True), min_size=1, max_size=4
)
CHUNK_SIZES = st.lists(st.integers(1, 30))
GARBAGE = st.one_of(
    st.binary(max_size=60),
    st.lists(
        st.one_of(
            RESP_FRAGMENTS,
            st.sampled_from([b"*3\r\n", b"_\r\n", b":1\r\n", b"$-1\r\n", b"#t\r\n", b"-E\r\n"]),
            st.sampled_from([b"$1\r\nx\r\n", b"$1\r\nxYY", b"PING\r\n", b"(1\r\n", b",1.5\r\n"]),
        ),
        max_size=12,
    ).map(b"".join),
)


def split_stream(stream: bytes, sizes: list[int]) -> list[bytes]:
    """Split *stream* into chunks of *sizes*, followed by the remainder."""
    chunks = []
    for size in [*sizes, len(stream)]:
        chunks.append(stream[:size])
        stream = stream[size:]
    return [chunk for chunk in chunks if chunk]


def read_all(reader: RequestReader, *received: bytes) -> list[object]:
    """Return the requests in the *received* chunks, followed by the error message, if any."""
    parsed: list[object] = []
    try:
        for chunk in received:
            reader.feed(chunk)
            while (arguments := next_request_or_error(reader)) is not None:
                parsed.append(arguments)
    except RequestError as error:
        parsed.append(str(error))
    return parsed


def next_request_or_error(reader: RequestReader) -> list[bytes] | str | None:
    """Return the next request, or an error message if it was skipped as too large."""
    try:
        while (arguments := reader.next_request()) == []:
            pass
    except TooLargeError as error:
        return f"{error.name.decode('latin-1')}: {str(error).rpartition(': ')[0]}"
    return arguments


@pytest.mark.slow
@given(
    requests=st.lists(st.tuples(st.booleans(), ARRAYS, INLINE_COMMANDS), max_size=8),
    chunk_sizes=CHUNK_SIZES,
)
def test_requests_are_read_however_the_stream_is_split(
    requests: list[tuple[bool, list[bytes], list[bytes]]], chunk_sizes: list[int]
) -> None:
    stream = b""
    expected = []
    for is_line, array, line in requests:
        stream += b" ".join(line) + b"\r\n" if is_line else request(*array)
        expected.append(line if is_line else array)
    reader = RequestReader()

    parsed = read_all(reader, *split_stream(stream, chunk_sizes))

    assert parsed == expected
    assert len(reader) == 0


@pytest.mark.slow
@given(
    repeated_values=st.lists(st.tuples(VALUES, st.integers(1, 400)), min_size=1, max_size=5),
    garbage=GARBAGE,
    offset=st.integers(0, 20_000),
    chunk_sizes=st.lists(st.integers(1, 5000)),
    bytes_max=st.sampled_from([10, 5000, 9000, ARGUMENT_BYTES_MAX]),
)
def test_the_fast_path_for_short_arguments_agrees_with_the_general_parser(
    repeated_values: list[tuple[bytes, int]],
    garbage: bytes,
    offset: int,
    chunk_sizes: list[int],
    bytes_max: int,
) -> None:
    whole = request(*(value for value, count in repeated_values for _ in range(count))) + request(
        b"PING"
    )
    limits = RequestLimits(
        arguments_max=ARGUMENTS_MAX, argument_bytes_max=bytes_max, request_bytes_max=2 * bytes_max
    )

    for stream in (whole, whole[:offset] + garbage + whole[offset:]):
        split = read_all(RequestReader(limits), *split_stream(stream, chunk_sizes))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(request_reader, "_SPLIT_ARGUMENTS_MIN", inf)
            parsed_by_headers = read_all(RequestReader(limits), *split_stream(stream, chunk_sizes))

        assert split == parsed_by_headers


@given(garbage=GARBAGE, chunk_sizes=CHUNK_SIZES)
@example(garbage=b"*1\r\n$2\r\nabXX*1\r\n$4\r\nPING\r\n", chunk_sizes=[18])
@example(garbage=b"*2\r\n$1\r\nabcPING\r\n+x\r\n", chunk_sizes=[3])
def test_garbage_is_parsed_the_same_however_it_is_split(
    garbage: bytes, chunk_sizes: list[int]
) -> None:
    whole = read_all(RequestReader(), garbage)
    chunked = read_all(RequestReader(), *split_stream(garbage, chunk_sizes))

    assert chunked == whole
    assert all(isinstance(item, str) or item for item in whole)


@pytest.mark.parametrize(
    "stream, error",
    [
        (b"*2147483648\r\n$1\r\n", "invalid multibulk length"),
        (b"*x\r\n", "invalid multibulk length"),
        (b"*01\r\n", "invalid multibulk length"),
        (b"*" + b"1" * 40, "too big mbulk count string"),
        (b"*1\r\n*1\r\n", "expected '$', got '*'"),
        (b"*2\r\n$1\r\na\r\n*1000000000\r\n", "expected '$', got '*'"),
        (b"*2\r\n$2\r\nabXX%1000000000\r\n", "expected '$', got '%'"),
        (b"*1\r\n+PING\r\n", "expected '$', got '+'"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*2\r\n:1", "expected '$', got ':'"),
        (b"*1\r\n\x00", r"expected '$', got '\x00'"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$536870913\r\n", "invalid bulk length"),
        (b"*2\r\n$3\r\nSET\r\n$536870912\r\n", "invalid bulk length"),
        (b"*1\r\n$" + b"1" * 40, "too big bulk count string"),
        (b'SET "x\r\n', "unbalanced quotes in request"),
        (b"x" * LINE_BYTES_MAX, "too big inline request"),
        (b"\x16\x03\x01", "this server takes no TLS"),
    ],
)
def test_malformed_requests_get_the_errors_of_redis(stream: bytes, error: str) -> None:
    assert read_all(RequestReader(), stream) == [f"Protocol error: {error}"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "stream",
    [
        b"*1000000000\r\n",
        b"*1\r\n" * 2000,
        b"*1024\r\n" * 2000,
        b"*1024\r\n$0\r\n" + b"*1024\r\n" * 9,
        b"*2\r\n$2\r\nabXX*1000000000\r\n",
        b"~1000000000\r\n",
        request(b"*1000000000\r\n" * 70_000),
    ],
    ids=["huge", "deep", "deep and wide", "nested", "behind a wrong end", "a set", "a value"],
)
@pytest.mark.parametrize("size", [1, 7, 4096, 10**6])
def test_an_announced_length_allocates_no_memory(stream: bytes, size: int) -> None:
    received = split_stream(stream, [size] * min(len(stream) // size, 3000))
    reader = RequestReader()
    start_tracing()
    try:
        with suppress(RequestError):
            read_all(reader, *received)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 5 * len(stream) + 1_000_000


@pytest.mark.slow
def test_the_largest_requests_are_read() -> None:
    many = [b"x"] * ARGUMENTS_MAX
    large = [b"SET", b"x" * ARGUMENT_BYTES_MAX]
    reader = RequestReader()

    parsed = read_all(reader, request(*many), *split_stream(request(*large), [65_536] * 20))

    assert parsed == [many, large]
    assert read_all(reader, b"x" * (LINE_BYTES_MAX - 1) + b"\n") == [[b"x" * (LINE_BYTES_MAX - 1)]]


@pytest.mark.parametrize(
    "large, excess",
    [
        (request("SET", "x" * 101), "101 bytes in one argument, and 100"),
        (request("MSET", *["x"] * 8), "9 arguments, and 8"),
        (request("SET", *["x" * 100] * 2), "229 bytes or more, and 200"),
        (request("MSET", *["x" * 50] * 7), "242 bytes or more, and 200"),
        (request(*["x" * 500] * 20), "20 arguments, and 8"),
    ],
    ids=["a value", "arguments", "two values", "many values", "all"],
)
@pytest.mark.parametrize("size", [1, 7, 64, 10**5])
def test_an_oversized_request_is_skipped(large: bytes, excess: str, size: int) -> None:
    reader = RequestReader(
        RequestLimits(arguments_max=8, argument_bytes_max=100, request_bytes_max=200)
    )
    stream = request("PING") + large + request("GET", "k") + large[:-1]
    parsed = []
    name = large.split()[2].decode().strip("x")
    for chunk in split_stream(stream, [size] * (len(stream) // size)):
        parsed += read_all(reader, chunk)
        assert len(reader) <= 200

    assert parsed == [
        [b"PING"],
        f"{name}: the request is too large: it has {excess} is the most",
        [b"GET", b"k"],
    ]


def test_empty_requests_are_skipped() -> None:
    reader = RequestReader()
    stream = b"*0\r\n*-1\r\n\r\n  \r\n*-5\r\n" + request("PING") + b"*0\r\n"

    assert read_all(reader, stream) == [[b"PING"]]


@pytest.mark.parametrize(
    "stream, error",
    [
        (b"*11\r\n", "unauthenticated multibulk length"),
        (request(*["x"] * 11), "unauthenticated multibulk length"),
        (b"*2\r\n$4\r\nAUTH\r\n$16385\r\n", "unauthenticated bulk length"),
        (request("x" * 16_385), "unauthenticated bulk length"),
    ],
)
def test_unauthenticated_clients_have_lower_limits(stream: bytes, error: str) -> None:
    assert read_all(RequestReader(UNAUTHENTICATED_LIMITS), stream) == [f"Protocol error: {error}"]


def test_new_limits_apply_from_the_next_request_on() -> None:
    reader = RequestReader(UNAUTHENTICATED_LIMITS)
    reader.feed(request("AUTH", "secret") + request(*["x"] * 100))

    assert reader.next_request() == [b"AUTH", b"secret"]
    reader.limits = DEFAULT_LIMITS
    assert reader.next_request() == [b"x"] * 100


@pytest.mark.parametrize(
    "line, arguments",
    [
        (b"SET  key\tvalue \r", [b"SET", b"key", b"value"]),
        (b"SET \"a b\" 'c d'", [b"SET", b"a b", b"c d"]),
        (rb'ECHO "\x41\n\"\q" ', [b"ECHO", b'A\n"q']),
        (rb"ECHO 'it\'s \x41'", [b"ECHO", rb"it's \x41"]),
        (b'ECHO a"b c"', [b"ECHO", b"ab c"]),
        (b'""', [b""]),
        (b'"a"b', None),
        (b'a "b', None),
        (rb"'a\'", None),
        (rb'"a\"', None),
    ],
)
def test_inline_commands_are_split_into_arguments_as_redis_does(
    line: bytes, arguments: list[bytes] | None
) -> None:
    assert split_quoted(line) == arguments


@given(st.binary(max_size=40))
def test_any_line_is_split_or_refused(line: bytes) -> None:
    arguments = split_quoted(line)

    assert arguments is None or all(isinstance(argument, bytes) for argument in arguments)


def test_limits_follow_the_largest_value() -> None:
    small = request_limits(value_bytes_max=100, memory_bytes=2**30)
    large = request_limits(value_bytes_max=5 * 2**20, memory_bytes=2**30)

    assert small == DEFAULT_LIMITS
    assert large.argument_bytes_max == 5 * 2**20
    value = b"x" * (3 * 2**20)
    reader = RequestReader(large)
    reader.feed(b"*2\r\n$3\r\nSET\r\n$%d\r\n%b\r\n" % (len(value), value))
    assert reader.next_request() == [b"SET", value]
