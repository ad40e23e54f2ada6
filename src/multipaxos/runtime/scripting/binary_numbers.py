"""Turns numbers into bytes and back, for ``struct`` and ``cmsgpack`` in Redis' Lua scripts."""

import struct
from math import copysign, inf

from msgspec import msgpack

from multipaxos.machines.commands.numbers import as_unsigned

_INT64_BYTES = 8
_FLOAT32_PREFIX = b"\xca"
"""The byte that precedes a number in single precision in MessagePack."""
_UINT64_PREFIX = b"\xcf"
"""The byte that precedes an unsigned integer of 64 bits in MessagePack."""


def pack_field(code: bytes, size: int, byte_order: bytes, number: bytes) -> bytes:
    """
    Encode *number*, given in decimal digits, as one field of Lua's ``struct.pack``.

    *code* is the field's format letter. An integer that needs more than *size* bytes is truncated
    to its lowest bytes.
    """
    if code in (b"f", b"d"):
        field = _little_endian(code.decode(), float(number))
    else:
        uint64 = as_unsigned(float(number)).to_bytes(_INT64_BYTES, "little")
        field = uint64.ljust(size, b"\0")[:size]
    return field if byte_order == b"little" else field[::-1]


def unpack_field(code: bytes, byte_order: bytes, field: bytes) -> float:
    """
    Decode the bytes *field* into a number, for Lua's ``struct.unpack``.

    *code* is the field's format letter, and *byte_order* is its byte order. An integer is signed if
    *code* is a lower-case letter. This is the inverse of :func:`pack_field`.
    """
    if byte_order != b"little":
        field = field[::-1]
    if code in (b"f", b"d"):
        return float(struct.unpack(b"<" + code, field)[0])
    return float(int.from_bytes(field[:_INT64_BYTES], "little", signed=code.islower()))


def pack_number(number: float) -> bytes:
    """Encode *number* in MessagePack. A float is given single precision if that loses nothing."""
    if type(number) is float:
        float32 = _little_endian("f", number)
        if struct.unpack("<f", float32) == (number,):
            return _FLOAT32_PREFIX + float32[::-1]
    return msgpack.encode(number)


def unpack_number(packed: bytes) -> float:
    """
    Decode the number in *packed*, which is in MessagePack format.

    As in Redis, integers of 2^63 or more become negative. This is the inverse of
    :func:`pack_number`.
    """
    if packed.startswith(_UINT64_PREFIX):
        return float(int.from_bytes(packed[1:], signed=True))
    return float(msgpack.decode(packed))


def _little_endian(code: str, number: float) -> bytes:
    try:
        return struct.pack(f"<{code}", number)
    except OverflowError:
        return struct.pack(f"<{code}", copysign(inf, number))
