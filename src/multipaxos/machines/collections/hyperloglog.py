"""
A HyperLogLog in the string format of Redis, so that its value can be exchanged with Redis.

A HyperLogLog has 16,384 *registers*, each holding a small number. The low 14 bits of an element's
hash choose a register. The other bits give the element's *rank*: their number of trailing zeros,
plus one. Each register keeps the highest rank of its elements (Flajolet et al., HyperLogLog, 2007).
The string begins with a header:

    HYLL, a byte for the encoding, three unused bytes, and the cached count in eight bytes

In the *dense* encoding, the header is followed by six bits for each register. In the *sparse*
encoding, it is followed by *opcodes*, each of which describes a run of equal registers:

    00llllll             1 to 64 registers that are zero
    01llllll llllllll    1 to 16,384 registers that are zero
    1rrrrrll             1 to 4 registers with a rank from 1 to 32
"""

import re
from base64 import b64decode, b64encode
from bisect import bisect_right
from functools import cache
from itertools import accumulate
from math import inf, sqrt
from operator import mul
from struct import iter_unpack

from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.state_machine import CommandFailedError

INDEX_BITS = 14
REGISTERS = 1 << INDEX_BITS
RANK_MAX = 64 - INDEX_BITS + 1
HEADER_BYTES = 16
DENSE_BYTES = HEADER_BYTES + 6 * REGISTERS // 8
SPARSE_BYTES_MAX = 3000
"""The size limit of the sparse encoding (Redis' default). A larger string is converted to dense."""
SPARSE_RANK_MAX = 32
RANK_RUN_MAX = 4
SHORT_ZERO_RUN_MAX = 64

INVALID = "WRONGTYPE Key is not a valid HyperLogLog string value."
CORRUPT = "INVALIDOBJ Corrupted HLL object detected"

_DENSE = b"HYLL\0"
_SPARSE = b"HYLL\1"
_STALE_BIT = 0x80
"""This bit of the header's last byte says that the cached count is out of date."""
_XZERO_OPCODE = 0x40
"""Marks the two-byte opcode for a long run of zeros."""
_VAL_OPCODE = 0x80
"""Marks the opcode for a run of registers that are not zero."""
_OPCODE = re.compile(rb"[\x40-\x7f].|.", re.DOTALL)

EMPTY = _SPARSE.ljust(HEADER_BYTES, b"\0") + b"\x7f\xff"
"""The string of a HyperLogLog without elements."""

# These tables translate between the base64 digits and the numbers 0 to 63.
#
# The dense encoding packs each register into six bits. Base64 also cuts bytes into groups of six
# bits, and is quick, so it is used to unpack and pack the registers. Base64 takes the highest bits
# first, whereas Redis takes the lowest, so the bytes are reversed beforehand.
_BASE64_DIGITS = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_FROM_DIGITS = bytes.maketrans(_BASE64_DIGITS, bytes(range(64)))
_TO_DIGITS = bytes.maketrans(bytes(range(64)), _BASE64_DIGITS)


def check_header(string: bytes) -> None:
    """Raise CommandFailedError unless *string* looks like a HyperLogLog."""
    is_sparse = string.startswith(_SPARSE) and len(string) >= HEADER_BYTES
    if not (is_sparse or (string.startswith(_DENSE) and len(string) == DENSE_BYTES)):
        raise CommandFailedError(INVALID)


def is_dense(string: bytes) -> bool:
    """Return whether *string* has the dense encoding."""
    return string.startswith(_DENSE)


def cached_count(string: bytes) -> int | None:
    """Return the count that Redis has cached in the header of *string*; None if it is stale."""
    count = string[HEADER_BYTES // 2 : HEADER_BYTES]
    return None if count[-1] & _STALE_BIT else int.from_bytes(count, "little")


class HyperLogLog:
    """
    The registers of a HyperLogLog, decoded from a *string* whose header is valid.

    Raises CommandFailedError if the rest of the string is corrupt.
    """

    def __init__(self, string: bytes) -> None:
        self._header = string[len(_DENSE) : HEADER_BYTES]
        body = string[HEADER_BYTES:]
        self._dense: bytearray | None = None
        """A byte for each register if the encoding is dense; None while it is sparse."""
        if is_dense(string):
            self._dense = bytearray(b64encode(body[::-1]).translate(_FROM_DIGITS)[::-1])
            return
        self._size = len(string)
        self._opcodes: list[bytes] = _OPCODE.findall(body) if len(body) <= 2 * REGISTERS else []
        self._run_ends = [*accumulate(map(_run_length, self._opcodes))]
        """For each sparse opcode, the index at which its run of registers ends (exclusive)."""
        if self._run_ends[-1:] != [REGISTERS]:
            raise CommandFailedError(CORRUPT)

    def registers(self) -> bytes:
        """Return a byte for each register."""
        if self._dense is not None:
            return bytes(self._dense)
        opcodes = self._opcodes
        return b"".join(map(mul, map(_run_rank, opcodes), map(_run_length, opcodes)))

    def to_bytes(self) -> bytes:
        """Return the HyperLogLog in Redis' format, with its cached count marked as out of date."""
        header = self._header[:-1] + bytes([self._header[-1] | _STALE_BIT])
        if self._dense is None:
            return b"".join([_SPARSE, header, *self._opcodes])
        return _DENSE + header + b64decode(self._dense[::-1].translate(_TO_DIGITS))[::-1]

    def set_registers(self, registers: bytes) -> None:
        """Replace all *registers*, and change to the dense encoding."""
        self._dense = bytearray(registers)

    def update_register(self, index: int, rank: int) -> bool:
        """Set the register at *index* to *rank* if that is higher; return whether it changed."""
        if self._dense is not None:
            is_lower = self._dense[index] < rank
            if is_lower:
                self._dense[index] = rank
            return is_lower
        opcode_index = bisect_right(self._run_ends, index)
        (old_rank,) = _run_rank(self._opcodes[opcode_index])
        if old_rank >= rank:
            return False
        if rank <= SPARSE_RANK_MAX and self._split_run(opcode_index, index, rank):
            self._join_runs(max(0, opcode_index - 1))
            return True
        self.set_registers(self.registers())
        return self.update_register(index, rank)

    def _split_run(self, opcode_index: int, index: int, rank: int) -> bool:
        """
        Set the register at *index* to the value *rank*, in the sparse encoding.

        The opcode at *opcode_index* covers the register, and is split into up to three. Return
        False, and change nothing, if the string would become too long for the sparse encoding.
        """
        old = self._opcodes[opcode_index]
        (old_rank,) = _run_rank(old)
        end = self._run_ends[opcode_index]
        begin = end - _run_length(old)
        runs = (old_rank, begin, index), (rank, index, index + 1), (old_rank, index + 1, end)
        opcodes_by_end = {
            stop: _opcode(run_rank, stop - start) for run_rank, start, stop in runs if start < stop
        }
        growth = sum(map(len, opcodes_by_end.values())) - len(old)
        if growth > 0 and self._size + growth > SPARSE_BYTES_MAX:
            return False
        self._size += growth
        self._run_ends[opcode_index : opcode_index + 1] = opcodes_by_end.keys()
        self._opcodes[opcode_index : opcode_index + 1] = opcodes_by_end.values()
        return True

    def _join_runs(self, opcode_index: int) -> None:
        """
        Merge neighbouring opcodes of the sparse encoding if their registers have the same value.

        The search begins at *opcode_index*. Like Redis, it stops after five steps, so that the
        resulting bytes are the same as in Redis.
        """
        for _ in range(5):
            if opcode_index + 1 >= len(self._opcodes):
                return
            left, right = self._opcodes[opcode_index : opcode_index + 2]
            (rank,) = _run_rank(left)
            length = _run_length(left) + _run_length(right)
            if rank and length <= RANK_RUN_MAX and _run_rank(right)[0] == rank:
                self._opcodes[opcode_index : opcode_index + 2] = [_opcode(rank, length)]
                del self._run_ends[opcode_index]
                self._size -= 1
            else:
                opcode_index += 1


def _opcode(rank: int, length: int) -> bytes:
    if rank:
        return bytes([_VAL_OPCODE | (rank - 1) << 2 | length - 1])
    if length <= SHORT_ZERO_RUN_MAX:
        return bytes([length - 1])
    return (_XZERO_OPCODE << 8 | length - 1).to_bytes(2)


@cache
def _run_length(opcode: bytes) -> int:
    if opcode[0] & _VAL_OPCODE:
        return opcode[0] % RANK_RUN_MAX + 1
    return int.from_bytes(opcode) % REGISTERS + 1


@cache
def _run_rank(opcode: bytes) -> bytes:
    """Return the value of the registers that the sparse *opcode* describes, as one byte."""
    if opcode[0] & _VAL_OPCODE:
        rank = (opcode[0] >> 2) % SPARSE_RANK_MAX + 1
        return bytes([rank])
    return b"\0"


# ---------------------------------------------------------------------------------------- registers

# The parameters of MurmurHash64A, with Redis' seed.
_SEED = 0xADC83B19
_MULTIPLIER = 0xC6A4A7935BD1E995
_SHIFT = 47
_MASK = 2**64 - 1

_HIGH_BITS = int.from_bytes(b"\x80" * REGISTERS)
_ALPHA = 0.7213475204444817
"""The constant 1 / (2 ln 2) of the estimator."""


def index_and_rank(element: bytes) -> tuple[int, int]:
    """
    Return the index of the register that *element* belongs to, and the element's rank.

    Both come from the element's hash (Austin Appleby's MurmurHash64A). The low bits are the index.
    The rank is the number of trailing zeros in the remaining bits, plus one.
    """
    aligned_length = len(element) // 8 * 8
    state = _SEED ^ (len(element) * _MULTIPLIER & _MASK)
    for (block,) in iter_unpack("<Q", element[:aligned_length]):
        mixed = block * _MULTIPLIER & _MASK
        state = (state ^ (mixed ^ mixed >> _SHIFT) * _MULTIPLIER) * _MULTIPLIER & _MASK
    if rest := element[aligned_length:]:
        state = (state ^ int.from_bytes(rest, "little")) * _MULTIPLIER & _MASK
    state = (state ^ state >> _SHIFT) * _MULTIPLIER & _MASK
    bits, index = divmod(state ^ state >> _SHIFT, REGISTERS)
    lowest_set_bit = bits & -bits
    return index, lowest_set_bit.bit_length() or RANK_MAX


def union(registers: bytes, others: bytes) -> bytes:
    """
    Merge the registers of two HyperLogLogs, keeping the higher value of each register.

    Each argument has one byte for each register. Both are read as long integers, so that a few
    operations compare all registers at once.
    """
    ours = int.from_bytes(registers)
    theirs = int.from_bytes(others)
    # A register's value is below 128, so the high bit of its byte is free. Set that bit in each
    # byte of `ours`, and subtract `theirs`. The bit stays set in exactly those bytes where `ours`
    # is at least as high as `theirs`.
    ours_is_max = ((ours | _HIGH_BITS) - theirs) & _HIGH_BITS
    ours_mask = ours_is_max - (ours_is_max >> 7)  # 0x7f in those bytes, and 0 in the others.
    maxima = theirs ^ ((ours ^ theirs) & ours_mask)
    return maxima.to_bytes(REGISTERS)


def estimate(registers: bytes) -> int:
    """
    Estimate how many distinct elements were added to a HyperLogLog with these *registers*.

    This is the improved estimator of Ertl, New Cardinality Estimation Algorithms for HyperLogLog
    Sketches, 2017. It needs only operations that IEEE 754 defines exactly, so all servers agree.
    """
    counts = {rank: registers.count(rank) for rank in set(registers)}
    total = REGISTERS * _tau(1 - counts.get(RANK_MAX, 0) / REGISTERS)
    for rank in reversed(range(1, RANK_MAX)):
        total = (total + counts.get(rank, 0)) / 2
    total += REGISTERS * _sigma(counts.get(0, 0) / REGISTERS)
    count = _ALPHA * REGISTERS * REGISTERS / total if total else inf
    rounds_up = count % 1 >= 1 / 2  # Python's round() would round a half to the even neighbour.
    return int(count) + rounds_up if count < INTEGER_MAX else INTEGER_MAX


def _sigma(fraction: float) -> float:
    """Compute sigma from Ertl's estimator. *fraction* of the registers are zero."""
    if fraction == 1:
        return inf
    total = fraction
    before = None
    weight = 1.0
    while total != before:
        fraction *= fraction
        before = total
        total += fraction * weight
        weight *= 2
    return total


def _tau(fraction: float) -> float:
    """Compute tau from Ertl's estimator. *fraction* is the fraction of registers below RANK_MAX."""
    if fraction in (0, 1):
        return 0
    total = 1 - fraction
    before = None
    weight = 1.0
    while total != before:
        fraction = sqrt(fraction)
        weight /= 2
        before = total
        total -= (1 - fraction) * (1 - fraction) * weight
    return total / 3
