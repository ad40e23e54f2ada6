"""How Redis parses, adds and formats the numbers in strings, hash fields and scores."""

import re
from decimal import MAX_EMAX, MIN_EMIN, ROUND_HALF_EVEN, Context, Decimal, InvalidOperation
from math import isinf

from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.state_machine import CommandFailedError

FLOAT_CHARACTERS_MAX = 5 * 1024
FLOAT_EXPONENT_MAX = 4932  # That of C's long double, which Redis uses.
FLOAT_DIGITS = 17
"""The maximum number of decimal places in the result of INCRBYFLOAT or HINCRBYFLOAT."""
DIGIT_COST = 30
"""The cost, in estimated nanoseconds per digit, of adding two decimal numbers."""
NOT_A_FLOAT = "ERR value is not a valid float"

_FLOAT = re.compile(r"[+-]?(?:[0-9]++(?:\.[0-9]*+)?|\.[0-9]++)(?:[eE][+-]?[0-9]{1,5})?")
_INFINITE = re.compile(r"[+-]?inf(?:inity)?", re.IGNORECASE | re.ASCII)
_LAST_PLACE = Decimal(f"1e-{FLOAT_DIGITS}")
_SCIENTIFIC_DIGITS_MIN = 7
"""
The number of digits at which Redis switches to scientific notation for a score.

Redis switches if both of these conditions hold:

- The plain form would have at least this many decimal places, or more than this many trailing
  zeros.
- The absolute value of the exponent would be at least :data:`_SCIENTIFIC_EXPONENT_MIN`.
"""
_SCIENTIFIC_EXPONENT_MIN = 4
"""The smallest absolute value of the exponent when Redis writes a score in scientific notation."""


def sum_of_integers(number: int, increment: int) -> int:
    """Return the sum, or raise CommandFailedError if it does not fit 64 bits."""
    if not -INTEGER_MAX - 1 <= number + increment <= INTEGER_MAX:
        raise CommandFailedError("ERR increment or decrement would overflow")
    return number + increment


def parse_decimal(text: str, error: str = NOT_A_FLOAT) -> Decimal:
    """Parse *text* as a finite number, or fail with *error*."""
    is_number = len(text) < FLOAT_CHARACTERS_MAX and _FLOAT.fullmatch(text)
    if not is_number or Decimal(text).adjusted() > FLOAT_EXPONENT_MAX:
        raise CommandFailedError(error)
    return Decimal(text)


def parse_finite(error: str, argument: str) -> Decimal:
    """Parse *argument* as an increment. If it is infinite, fail with the message *error*."""
    if _INFINITE.fullmatch(argument):
        raise CommandFailedError(error)
    return parse_decimal(argument)


def cost_to_add(text: str | None, increment: Decimal) -> int:
    """Estimate the nanoseconds that it takes to add *increment* to the number in *text*."""
    return DIGIT_COST * max(min(len(text or ""), FLOAT_CHARACTERS_MAX), increment.adjusted())


def decimal_context(digits: int) -> Context:
    """
    Return a context for decimal arithmetic with a precision of *digits*.

    The default context is not used, because a program that embeds a server may have changed it.
    """
    return Context(digits, ROUND_HALF_EVEN, MIN_EMIN, MAX_EMAX, clamp=0, traps=[InvalidOperation])


def sum_of_decimals(number: Decimal, increment: Decimal) -> str:
    """Return the sum as text. Decimal arithmetic gives the same result on all platforms."""
    context = decimal_context(FLOAT_CHARACTERS_MAX)
    total = context.add(number, increment)
    text = f"{total.quantize(_LAST_PLACE, context=context):f}"
    text = text.rstrip("0").rstrip(".")
    return "0" if text == "-0" else text


def parse_double(
    argument: str, error: str = NOT_A_FLOAT, *, allows_out_of_range: bool = False
) -> float:
    """
    Parse *argument* as a score, or raise CommandFailedError with the message *error*.

    A number that is too large or too small for a double is an error, unless *allows_out_of_range*
    lets it become infinite or 0.
    """
    if len(argument) >= FLOAT_CHARACTERS_MAX or not _FLOAT.fullmatch(argument):
        if _INFINITE.fullmatch(argument):
            return float(argument)
        raise CommandFailedError(error)
    number = float(argument)
    if not allows_out_of_range and (isinf(number) or (not number and Decimal(argument))):
        raise CommandFailedError(error)
    return number


def as_unsigned(number: float) -> int:
    """
    Convert *number* to an unsigned integer of 64 bits, as a cast in C does.

    For a number that is out of range, return what Redis gets on x86.
    """
    if number >= 2 * (INTEGER_MAX + 1):
        return 0
    return int(number) % (1 << 64) if number >= -INTEGER_MAX - 1 else INTEGER_MAX + 1


def format_double(number: float) -> str:
    """
    Return the shortest text for a score, written as Redis 7.2 does.

    >>> [*map(format_double, (3.0, 0.1, 1e-5, 1.5e-7, 1e20, float("-inf")))]
    ['3', '0.1', '0.00001', '1.5e-7', '1e+20', '-inf']
    """
    if number.is_integer() and abs(number) <= (INTEGER_MAX + 1) // 2:
        return str(int(number))
    text = repr(number)
    if isinf(number) or ("e" not in text and len(text) - text.index(".") <= _SCIENTIFIC_DIGITS_MIN):
        return text
    shortest = Decimal(text)
    exponent = int(shortest.as_tuple().exponent)
    is_plain = (
        -_SCIENTIFIC_DIGITS_MIN < exponent <= _SCIENTIFIC_DIGITS_MIN
        or abs(shortest.adjusted()) < _SCIENTIFIC_EXPONENT_MIN
    )
    return f"{shortest:f}" if is_plain else f"{shortest:e}"
