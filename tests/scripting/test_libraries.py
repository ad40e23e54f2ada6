"""Tests the Lua libraries struct, cjson and cmsgpack against the replies of Redis 7.2."""

from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore


def reply_to(script: str) -> Any:
    """Return the reply of a new server to *script*."""
    return SimulatedStore().send([(b"EVAL", script.encode(), b"0")])[0]


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "expression, reply",
    [
        ("struct.pack('bB>hH<i3', -1, 257, -2, 258, -3)", b"\xff\x01\xff\xfe\x01\x02\xfd\xff\xff"),
        (
            "struct.pack('>lI10', -2^63, 2^63)",
            b"\x80\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x00\x00\x00\x00\x00\x00\x00",
        ),
        (
            "struct.pack('>fdf', 1.5, -1 / math.huge, 1e39)",
            b"?\xc0\x00\x00\x80\x00\x00\x00\x00\x00\x00\x00\x7f\x80\x00\x00",
        ),
        ("struct.pack('c2 c0 s x', 'abc', 'de', 12)", b"abde12\x00\x00"),
        (
            "struct.pack('!4 b i h d', 1, 2, 3, 0)",
            b"\x01\x00\x00\x00\x02\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
        ),
        ("{struct.unpack('dLc0', struct.pack('dLc0', 7, 5, 'hello'))}", [7, b"hello", 22]),
        (r"{struct.unpack('>hsxB', '..\255\254a\0.\255', 3)}", [-2, b"a", 255, 9]),
        ("{struct.size('!bd'), struct.size('lTi2c9')}", [16, 27]),
        ("cjson.decode('[007, +1, 0x1F, 0x1p4, 2., -.5e1]')", [7, 1, 31, 16, 2, -5]),
        ("table.concat(cjson.decode('[inf, -Infinity, 0x1p9999, NaN]'), ' ')", b"inf -inf inf nan"),
        (
            r"""cjson.decode('{"a": [01, "\\u00e9\\n", true, {}], "b": null}').a""",
            [1, b"\xc3\xa9\n", 1, []],
        ),
        (r"cjson.decode('12\0rest')", 12),
        (
            "{cjson.encode_invalid_numbers('null'), cjson.encode({0/0, 1/0})}",
            [b"null", b"[null,null]"],
        ),
        ("{cjson.encode_invalid_numbers('on'), cjson.encode({0/0, -1/0})}", [1, b"[nan,-inf]"]),
        ("{cjson.encode_number_precision('3.9'), cjson.encode(1/3)}", [3, b"0.333"]),
        ("{cjson.encode_sparse_array()}", [None, 2, 10]),
        ("{cjson.encode_sparse_array(true), cjson.encode({[20] = 1})}", [1, b'{"20":1}']),
        ("{cjson.encode_sparse_array(nil, 1, 2), cjson.encode({[2] = 1})}", [None, b"[null,1]"]),
        ("cjson.encode({[2^53] = 1})", b'{"9.007199254741e+15":1}'),
        (
            "{cjson.new().encode_max_depth(1), cjson.encode_max_depth(), cjson._VERSION}",
            [1, 1000, b"2.1.0"],
        ),
        (r"{cmsgpack.unpack_limit('\1\2\3', 0)}", [1, 2, 3]),
        (r"{cmsgpack.unpack_limit('\1\2\3', '1', 1)}", [2, 2]),
        (r"{cmsgpack.unpack_one('\1', 1)}", [-1]),
        (r"cmsgpack.unpack('\207' .. ('\255'):rep(8))", -1),
        ("cmsgpack.pack(0.5, 1e39)", b"\xca?\x00\x00\x00\xcbH\x07\x82\x87\xf4\x9cJ\x1d"),
    ],
)
def test_a_library_returns_what_it_does_in_redis(expression: str, reply: Any) -> None:
    assert reply_to(f"return {expression}") == reply


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "script, expected_error",
    [
        ("struct.pack('z')", "invalid format option 'z'"),
        ("struct.pack('i33', 1)", "integral size 33 is larger than limit of 32"),
        ("struct.pack('!3')", "alignment 3 is not a power of 2"),
        ("struct.pack('c2', 'a')", "string too short"),
        ("struct.pack('i')", "number expected"),
        ("struct.unpack('h', 'a')", "data string too short"),
        ("struct.unpack('b', 'a', 0)", "offset must be 1 or greater"),
        ("struct.unpack('s', 'a')", "unfinished string in data"),
        ("struct.unpack('c0', 'a')", "format 'c0' needs a previous size"),
        ("struct.size('s')", "option 's' has no fixed size"),
        (
            "cjson.decode_invalid_numbers(false) cjson.decode('007')",
            "invalid number at character 1",
        ),
        ("cjson.decode_invalid_numbers('off') cjson.decode('NaN')", "invalid token at character 1"),
        ("cjson.decode('[1 2]')", "Expected comma or array end but found T_NUMBER at character 4"),
        ("cjson.decode('\"\\\\udc80\"')", "invalid unicode escape code at character 2"),
        ("cjson.decode('\"\\\\x\"')", "invalid escape code"),
        ("cjson.decode('\"a\\0\"')", "unexpected end of string at character 3"),
        ("cjson.decode('1\\0')", "does not support UTF-16"),
        ("cjson.encode(1, 2)", "expected 1 argument"),
        ("cjson.encode_number_precision(0/0)", "expected integer between 1 and 14"),
        ("cjson.encode_keep_buffer('null')", "invalid option 'null'"),
        ("cjson.decode_max_depth(1, 2)", "found too many arguments"),
        ("cjson.encode({[20] = 1})", "excessively sparse array"),
        ("cmsgpack.pack()", "MessagePack pack needs input"),
        ("cmsgpack.unpack()", "string expected"),
        ("cmsgpack.unpack_one('', 1)", "Start offset 1 greater than input length 0"),
        ("cmsgpack.unpack_limit('', -1)", "Invalid request to unpack"),
        ("cmsgpack.unpack('\\162a')", "Missing bytes in input"),
        ("cmsgpack.unpack('\\193')", "Bad data format in input"),
    ],
)
def test_a_library_refuses_what_it_does_in_redis(script: str, expected_error: str) -> None:
    assert expected_error in reply_to(script)
