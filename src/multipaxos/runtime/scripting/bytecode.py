"""
Detects Lua functions that would corrupt the server's memory if Lua 5.1 called them.

When Lua calls a function that uses ``...``, it pads the missing arguments without checking that
they fit on its stack (CVE-2014-5461). The stack has a few slots to spare, so a function with only a
few named parameters is safe.
"""

from io import BytesIO
from struct import Struct

PARAMETERS_MAX = 3
UNSAFE_FUNCTION_ERROR = (
    b"a function that uses '...' has at most %d named parameters" % PARAMETERS_MAX
)

_HEADER_BYTES = 12
_INTEGER = Struct("i")
_SIZE = Struct("N")
_VARARG_FLAGS = (2, 3)
_STRING_TYPE = 4
_CONSTANT_BYTES = {0: 0, 1: 1, 3: 8}
"""The size in bytes of a bytecode constant, by Lua type code: 0 is nil, 1 boolean and 3 number."""


def is_safe(dump: bytes) -> bool:
    """Return whether all functions in *dump*, the output of ``string.dump``, are safe to call."""
    return _read_function(BytesIO(dump[_HEADER_BYTES:]))


def _read_function(stream: BytesIO) -> bool:
    """Read a function and those nested in it from *stream*; return whether all are safe."""
    _skip_string(stream)  # Skip the name of its source.
    # Two line numbers, then one byte each: upvalues, parameters, vararg flags and stack size.
    *_, parameters, vararg_flags, _ = stream.read(2 * _INTEGER.size + 4)
    if vararg_flags in _VARARG_FLAGS and parameters > PARAMETERS_MAX:
        return False
    stream.read(_INTEGER.size * _read_int(stream))  # Skip its instructions.
    for _ in range(_read_int(stream)):  # Skip its constants.
        (constant_type,) = stream.read(1)
        if constant_type == _STRING_TYPE:
            stream.read(_read_int(stream, _SIZE))
        else:
            stream.read(_CONSTANT_BYTES[constant_type])
    nested_count = _read_int(stream)
    if not all(_read_function(stream) for _ in range(nested_count)):
        return False
    stream.read(_INTEGER.size * _read_int(stream))  # Skip its line numbers.
    for _ in range(_read_int(stream)):  # Skip its local variables, with their scopes.
        _skip_string(stream)
        stream.read(2 * _INTEGER.size)
    for _ in range(_read_int(stream)):  # Skip the names of its upvalues.
        _skip_string(stream)
    return True


def _skip_string(stream: BytesIO) -> None:
    stream.read(_read_int(stream, _SIZE))


def _read_int(stream: BytesIO, layout: Struct = _INTEGER) -> int:
    return int(layout.unpack(stream.read(layout.size))[0])
