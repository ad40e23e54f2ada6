"""Implements the ``bit`` library of Redis' Lua scripts: operations on 32-bit integers."""

import math
import operator
from collections.abc import Callable, Mapping
from functools import reduce

WIDTH = 32
MASK = (1 << WIDTH) - 1
SIGN_BIT = 1 << (WIDTH - 1)
HEX_DIGITS_MAX = WIDTH // 4


def _to_signed(bits: int) -> int:
    return ((bits & MASK) ^ SIGN_BIT) - SIGN_BIT


def _rotate_left(bits: int, count: int) -> int:
    shift = count % WIDTH
    return (bits << shift) | (bits >> (WIDTH - shift))


def _to_hex(bits: int, digits: int = HEX_DIGITS_MAX, *_: int) -> bytes:
    digits = _to_signed(digits)
    # A negative number of digits selects upper case.
    text = b"%08X" % bits if digits < 0 else b"%08x" % bits
    length = min(HEX_DIGITS_MAX, abs(digits))
    return text[HEX_DIGITS_MAX - length :]


_OPERATIONS: Mapping[bytes, Callable[..., int | bytes]] = {
    b"tobit": lambda bits, *_: bits,
    b"tohex": _to_hex,
    b"bnot": lambda bits, *_: ~bits,
    b"band": lambda *operands: reduce(operator.and_, operands),
    b"bor": lambda *operands: reduce(operator.or_, operands),
    b"bxor": lambda *operands: reduce(operator.xor, operands),
    b"lshift": lambda bits, count, *_: bits << count % WIDTH,
    b"rshift": lambda bits, count, *_: bits >> count % WIDTH,
    b"arshift": lambda bits, count, *_: _to_signed(bits) >> count % WIDTH,
    b"rol": lambda bits, count, *_: _rotate_left(bits, count),
    b"ror": lambda bits, count, *_: _rotate_left(bits, -count),
    b"bswap": lambda bits, *_: int.from_bytes(bits.to_bytes(WIDTH // 8), "little"),
}


def _to_unsigned(number: float) -> int:
    if not math.isfinite(number):
        return 0
    return round(number) & MASK


def operate(name: bytes, *numbers: float) -> int | bytes | None:
    """Return the result of the operation *name* on *numbers*; None if there are too few."""
    operands = [_to_unsigned(number) for number in numbers]
    try:
        result = _OPERATIONS[name](*operands)
    except TypeError:
        return None
    return result if isinstance(result, bytes) else _to_signed(result)
