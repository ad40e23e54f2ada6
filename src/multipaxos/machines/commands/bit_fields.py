"""BITFIELD: integers of any width inside a string. The job queue Sidekiq uses it for metrics."""

from typing import NamedTuple

from multipaxos.machines.commands.strings import STRING_BYTES_MAX
from multipaxos.machines.declaring.clause_parser import Clause, ClauseParser
from multipaxos.machines.declaring.command_parser import parse_int, try_parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

FIELD_COST = 8000
"""The cost, in estimated nanoseconds, of reading or changing a field."""
INVALID_OFFSET = "ERR bit offset is not an integer or out of range"

_WIDTHS = {"i": range(1, 65), "u": range(1, 64)}

COMMANDS = DeclarationTable()


class BitField(NamedTuple):
    """An integer that is stored in some bits of a string."""

    width: int
    """Its number of bits."""
    minimum: int
    """The lowest number that it can hold: 0 if it is unsigned, and otherwise negative."""
    offset: int
    """The position of its first bit in the string."""

    @property
    def byte_slice(self) -> slice:
        """The slice of the string's bytes that contains the field."""
        return slice(self.offset // 8, (self.offset + self.width + 7) // 8)

    def read(self, string: bytearray) -> int:
        """
        Return the field's number in *string*.

        Bits beyond the end of the string count as zero.
        """
        byte_count = self.byte_slice.stop - self.byte_slice.start
        field_bytes = string[self.byte_slice].ljust(byte_count, b"\0")
        return self._wrap(int.from_bytes(field_bytes) >> self._bits_after)

    def write(self, string: bytearray, number: int) -> None:
        """Store *number* in this field of *string*, which must be long enough."""
        field_bytes = string[self.byte_slice]
        flipped = (self.read(string) ^ number) % 2**self.width
        bits = int.from_bytes(field_bytes) ^ (flipped << self._bits_after)
        string[self.byte_slice] = bits.to_bytes(len(field_bytes))

    def handle_overflow(self, number: int, overflow: str) -> int | None:
        """
        Return *number*, wrapped around or clamped so that it fits into the field.

        *overflow* is BITFIELD's OVERFLOW mode. In the mode FAIL, return None if the number does not
        fit.
        """
        if overflow == "SAT":
            return max(self.minimum, min(number, self.minimum + (1 << self.width) - 1))
        wrapped = self._wrap(number)
        return None if overflow == "FAIL" and wrapped != number else wrapped

    @property
    def _bits_after(self) -> int:
        return -(self.offset + self.width) % 8

    def _wrap(self, number: int) -> int:
        return (number - self.minimum) % (1 << self.width) + self.minimum


def _parse_encoding(argument: str) -> tuple[int, int]:
    """Return the width and the lowest number of an integer type such as ``u8``."""
    width = try_parse_int(argument[1:]) or 0
    if width not in _WIDTHS.get(argument[:1], ()):
        raise CommandFailedError(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported "
            "but i64 is."
        )
    minimum = -(1 << (width - 1)) if argument[0] == "i" else 0
    return width, minimum


def _parse_field(encoding: tuple[int, int], position: str) -> BitField:
    """Return the field at *position*: a bit offset, or ``#n`` for n times the field's width."""
    width, minimum = encoding
    unit = width if position.startswith("#") else 1
    return BitField(width, minimum, parse_bit_offset(position.removeprefix("#"), unit))


def parse_bit_offset(argument: str, unit: int = 1) -> int:
    """Parse *argument* as an offset in multiples of *unit* bits, and return it in bits."""
    count = try_parse_int(argument)
    if count is None or not 0 <= count * unit < 8 * STRING_BYTES_MAX:
        raise CommandFailedError(INVALID_OFFSET)
    return count * unit


def check_length(keyspace: Keyspace, length: int) -> None:
    """Raise CommandFailedError unless a string may be padded to this *length*."""
    if length > keyspace.size_max:
        # In versions 1 to 7 of the state machine, the error names Redis' setting instead of ours.
        has_new_errors = keyspace.features.has_specific_size_errors
        setting = "limits.value_bytes_max" if has_new_errors else "proto-max-bulk-len"
        raise CommandFailedError(f"ERR string exceeds maximum allowed size ({setting})")


_CONVERTERS = {"encoding": _parse_encoding, "number": parse_int}


@COMMANDS.reads(
    "BITFIELD_RO key [GET encoding position] [OVERFLOW WRAP|SAT|FAIL]",
    parser_class=ClauseParser,
    converters=_CONVERTERS,
)
@COMMANDS.writes(
    "BITFIELD key [GET encoding position] [SET encoding position number] "
    "[INCRBY encoding position increment] [OVERFLOW WRAP|SAT|FAIL]",
    parser_class=ClauseParser,
    converters=_CONVERTERS,
)
def _bit_field(keyspace: Keyspace, key: str, *clauses: Clause) -> Result:
    keyspace.add_command_cost(FIELD_COST * len(clauses))
    operations = []
    overflow = "WRAP"
    for subcommand, *arguments in clauses:
        if subcommand == "OVERFLOW":
            (overflow,) = arguments
        else:
            operations.append((subcommand, _parse_field(*arguments[:2]), arguments[-1], overflow))
    written_fields = [field for subcommand, field, *_ in operations if subcommand != "GET"]
    end = max((field.byte_slice.stop for field in written_fields), default=0)
    old = keyspace.read(key)
    check_length(keyspace, end)
    keyspace.add_cost(max(end, len(old)))
    string = bytearray(old.ljust(end, b"\0"))
    results = tuple([_run_subcommand(string, *operation) for operation in operations])
    if end:
        # `added` is an upper bound on the number of changed bytes.
        keyspace.write(key, bytes(string), added=len(string))
        if string == old:
            keyspace.untouch()  # A write that changes nothing does not abort a WATCH.
    return results


def _run_subcommand(
    string: bytearray, subcommand: str, field: BitField, number: int, overflow: str
) -> int | None:
    old = field.read(string)
    if subcommand == "GET":
        return old
    if subcommand == "INCRBY":
        number += old
    elif not field.minimum:
        number %= 2**64  # As in Redis, a negative number wraps to a huge unsigned one.
    new = field.handle_overflow(number, overflow)
    if new is None:
        return None
    field.write(string, new)
    return old if subcommand == "SET" else new
