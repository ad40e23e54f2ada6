"""Redis's commands on the bits of strings. Bit 0 is the highest bit of the first byte."""

from collections.abc import Callable, Sequence
from operator import and_, or_, xor

from multipaxos.machines.commands.bit_fields import BitField, check_length, parse_bit_offset
from multipaxos.machines.declaring.command_parser import parse_int, try_parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.grammar_parser import GrammarParser, ParsedArguments
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

BYTE_COST = 2
"""
The cost, in estimated nanoseconds, of processing one byte of a bitmap.

It covers converting the byte to or from a long integer, and the bit operation itself.
"""
OPERAND_COST = 1500
"""The cost, in estimated nanoseconds, of looking up an operand of BITOP, however short it is."""
NOT_FOUND = -1
"""The reply of BITPOS if no bit matches."""

COMMANDS = DeclarationTable()
# Decorators that register a read-only or a writing command under its syntax.
reads = COMMANDS.reads
writes = COMMANDS.writes

# -------------------------------------------------------------------------------------- single bits


def _bit_converter(error: str, parse: Callable[[str], int | None]) -> Callable[[str], int]:
    """Return a parser that accepts only 0 or 1. *error* is its error message for other input."""

    def convert(argument: str) -> int:
        if parse(argument) not in (0, 1):
            raise CommandFailedError(error)
        return int(argument)

    return convert


@reads("GETBIT key offset", converters={"offset": parse_bit_offset})
def _get(keyspace: Keyspace, key: str, offset: int) -> Result:
    byte = keyspace.read(key, offset // 8, offset // 8 + 1)
    return BitField(width=1, minimum=0, offset=offset % 8).read(bytearray(byte))


def _set_batch(keyspace: Keyspace, key: str, batch: Sequence[Sequence[int]]) -> list[int]:
    """Apply a *batch* of SETBITs, each an (offset, bit), to *key*; return the old bits."""
    old = keyspace.read(key)
    length = max(offset for offset, _ in batch) // 8 + 1
    check_length(keyspace, length)
    keyspace.add_cost(BYTE_COST * max(length, len(old)))
    string = bytearray(old.ljust(length, b"\0"))
    old_bits = []
    has_changed = len(string) > len(old)
    for offset, bit in batch:
        index = offset // 8
        mask = 0x80 >> (offset % 8)
        old_bit = 1 if string[index] & mask else 0
        old_bits.append(old_bit)
        if bit != old_bit:
            string[index] ^= mask
            has_changed = True
    if has_changed:
        # *added* is an upper bound on the number of changed bytes.
        keyspace.write(key, bytes(string), added=len(string))
    return old_bits


@writes(
    "SETBIT key offset bit",
    converters={
        "offset": parse_bit_offset,
        "bit": _bit_converter("ERR bit is not an integer or out of range", try_parse_int),
    },
    run_batch=_set_batch,
)
def _set(keyspace: Keyspace, key: str, offset: int, bit: int) -> Result:
    return _set_batch(keyspace, key, [(offset, bit)])[0]


# ------------------------------------------------------------------------------------------- ranges


def _bit_range(keyspace: Keyspace, parsed: ParsedArguments) -> range:
    """Return the bit offsets that a command's range covers. *parsed* holds the parsed arguments."""
    bits_per_unit = 1 if "BIT" in parsed else 8
    length = 8 * keyspace.length(parsed["key"]) // bits_per_unit
    # A negative index counts from the end. As in GETRANGE, it is clamped to the start.
    ends = parsed.get("start", 0), parsed.get("end", -1)
    start, end = (max(0, index + length) if index < 0 else index for index in ends)
    return range(start * bits_per_unit, min(end + 1, length) * bits_per_unit)


def _bits_at(keyspace: Keyspace, key: str, offsets: range) -> int:
    """Return the bits at these *offsets* as one integer. The last offset gives its lowest bit."""
    keyspace.add_cost(2 * BYTE_COST * len(offsets) // 8)
    range_bytes = keyspace.read(key, offsets.start // 8, (offsets.stop + 7) // 8)
    bits_after_range = -offsets.stop % 8  # The rest of the last byte.
    return (int.from_bytes(range_bytes) >> bits_after_range) & _ones(len(offsets))


def _ones(count: int) -> int:
    """Return the integer whose lowest *count* bits are set."""
    return (1 << count) - 1


@reads("BITCOUNT key [start end [BYTE|BIT]]", parser_class=GrammarParser)
def _count(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    offsets = _bit_range(keyspace, parsed)
    if "end" in parsed and parsed["end"] < parsed["start"] < 0:
        return 0
    return _bits_at(keyspace, parsed["key"], offsets).bit_count()


@reads(
    "BITPOS key bit [start [end [BYTE|BIT]]]",
    parser_class=GrammarParser,
    converters={"bit": _bit_converter("ERR The bit argument must be 1 or 0.", parse_int)},
)
def _find(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    key = parsed["key"]
    seeks_zero = parsed["bit"] == 0
    if not keyspace.exists(key):
        return 0 if seeks_zero else NOT_FOUND
    offsets = _bit_range(keyspace, parsed)
    matches = _bits_at(keyspace, key, offsets)
    if seeks_zero:
        matches ^= _ones(len(offsets))
    if matches:
        return offsets.stop - matches.bit_length()  # The highest bit has the first offset.
    if offsets and seeks_zero and "end" not in parsed:
        # Without an end index, the string is treated as if zeros followed it.
        return offsets.stop
    return NOT_FOUND


# ---------------------------------------------------------------------------------- several strings

_OPERATIONS = {"AND": and_, "OR": or_, "XOR": xor}


@writes("BITOP AND|OR|XOR|NOT destinationkey key [key ...]")
def _combine(keyspace: Keyspace, operation: str, destination: str, *key_names: str) -> Result:
    if operation == "NOT" and len(key_names) > 1:
        raise CommandFailedError("ERR BITOP NOT must be called with a single source key.")
    # Unlike add_cost(), this also counts towards the cost limit of a single command.
    keyspace.add_command_cost(OPERAND_COST * len(key_names))
    length = max(map(keyspace.length, key_names))
    keyspace.add_command_cost(BYTE_COST * length * (len(key_names) + 1))
    # The strings are read as little-endian integers, so a shorter one acts as if it were padded
    # with zeros at its end.
    operands = (int.from_bytes(keyspace.read(key), "little") for key in key_names)
    bits = next(operands)
    if operation == "NOT":
        bits ^= _ones(8 * length)
    for operand in operands:
        bits = _OPERATIONS[operation](bits, operand)
    if length:
        keyspace.put(destination, keyspace.value_from_bytes(bits.to_bytes(length, "little")))
    else:
        keyspace.delete(destination)
    return length
