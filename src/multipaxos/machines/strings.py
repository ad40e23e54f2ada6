"""
Redis's string commands, defined in one table.

Each row has a command's syntax, its implementation and a short description. For the details, see
`Redis's documentation <https://redis.io/commands>`_.
"""

import re
from binascii import crc32
from collections.abc import Callable, Mapping
from decimal import ROUND_HALF_EVEN, Context, Decimal
from functools import partial
from typing import NamedTuple, TypeAlias

from immutables import Map

from multipaxos.machines.escapes import bytes_of, text_of
from multipaxos.machines.patterns import matcher
from multipaxos.machines.sizes import (
    ESCAPE_BYTES_MAX,
    REPLY_CHARACTERS_MAX,
    TOO_LONG,
    bytes_in_message,
)
from multipaxos.machines.state_machine import Command, CommandForm, Failure, Result
from multipaxos.machines.usage import form_of

INTEGER_MAX = 2**63 - 1
SCAN_COUNT = 10
"""The approximate number of keys that a SCAN returns by default."""
SCAN_STEPS_MAX = 64
"""The maximum number of calls in a full SCAN, each of which visits all keys."""
STRING_BYTES_MAX = 512 * 1024 * 1024
"""The maximum size of a Redis string."""
PATTERN_CHARACTERS_MAX = 1024
"""Matching takes time proportional to the key's length times the pattern's."""
FLOAT_CHARACTERS_MAX = 5 * 1024
FLOAT_EXPONENT_MAX = 4932
FLOAT_DIGITS = 17
"""The maximum number of decimal places in a sum."""
_FLOAT = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,5})?")
_INFINITE = re.compile(r"[+-]?inf(?:inity)?", re.IGNORECASE)

LONG_PATTERN = f"ERR a pattern has at most {PATTERN_CHARACTERS_MAX} characters"
NO_INTEGER = Failure("ERR value is not an integer or out of range")
NO_FLOAT = Failure("ERR value is not a valid float")
OVERFLOW = Failure("ERR increment or decrement would overflow")
SYNTAX = "ERR syntax error"

Texts: TypeAlias = Map[str, str]
_Applied: TypeAlias = tuple[Texts, Result]
_Held: TypeAlias = str | None


class StringCommand(NamedTuple):
    """A command's syntax, and its implementation in terms of entries and arguments."""

    form: CommandForm
    apply: Callable[[Texts, Command], _Applied]


# ------------------------------------------------------------------------------------------ one key


def _set(state: Texts, arguments: Command) -> _Applied:
    key, value, *options = arguments
    if not options:
        return state.set(key, value), True
    wanted = _set_options(options) or frozenset()
    old = state.get(key)
    holds = old is None if "NX" in wanted else old is not None or "XX" not in wanted
    after = state.set(key, value) if holds else state
    return after, old if "GET" in wanted else holds


def _get(state: Texts, arguments: Command) -> _Applied:
    return state, state.get(arguments[0])


def _of_one_key(change: Callable[..., tuple[_Held, Result]]) -> Callable[..., _Applied]:
    """Return a command that applies *change* to a key's value, which is None if it is missing."""

    def apply(state: Texts, arguments: Command) -> _Applied:
        key, *others = arguments
        held = state.get(key)
        after, result = change(held, *others)
        if after is held:
            return state, result
        return state.delete(key) if after is None else state.set(key, after), result

    return apply


def _compare_and_set(held: _Held, expected: str, new: str) -> tuple[_Held, Result]:
    return (new, True) if held == expected else (held, False)


def _set_new(held: _Held, value: str) -> tuple[_Held, Result]:
    return (value, 1) if held is None else (held, 0)


def _add(held: _Held, amount: str = "1", *, sign: int = 1) -> tuple[_Held, Result]:
    there, more = integer("0" if held is None else held), integer(amount)
    if there is None or more is None:
        return held, NO_INTEGER
    total = there + sign * more
    if not -INTEGER_MAX - 1 <= total <= INTEGER_MAX:
        return held, OVERFLOW
    return str(total), total


def _add_float(held: _Held, amount: str) -> tuple[_Held, Result]:
    # Decimal arithmetic, unlike floating point, gives the same sum on all machines.
    there, more = _decimal("0" if held is None else held), _decimal(amount)
    if there is None or more is None:
        return held, NO_FLOAT
    context = Context(prec=FLOAT_CHARACTERS_MAX, rounding=ROUND_HALF_EVEN)
    total = context.add(there, more).quantize(Decimal(1).scaleb(-FLOAT_DIGITS), context=context)
    text = f"{total:f}".rstrip("0").rstrip(".")
    text = "0" if text == "-0" else text
    return text, text


def _append(held: _Held, suffix: str, *bound: str, is_first: bool = False) -> tuple[_Held, Result]:
    whole = (held or "") + suffix
    if not (is_first or whole.isascii()):
        # The bytes on both sides of the join may now form one character.
        whole = text_of(bytes_of(whole))
    fault = _fault_of_size(whole, held, len(suffix), *bound)
    if fault is not None:
        return held, fault
    return whole, len(whole.encode()) if is_first else _bytes_in(whole)


def _set_range(held: _Held, offset: str, part: str, *bound: str) -> tuple[_Held, Result]:
    data, new, begin = bytes_of(held or ""), bytes_of(part), int(offset)
    if not new:
        return held, len(data)
    if begin + len(new) > STRING_BYTES_MAX or (bound and begin > (integer(bound[0]) or 0)):
        return held, Failure("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
    whole = text_of(data[:begin].ljust(begin, b"\0") + new + data[begin + len(new) :])
    fault = _fault_of_size(whole, held, len(new) + max(0, begin - len(data)), *bound)
    return (whole, _bytes_in(whole)) if fault is None else (held, fault)


def _get_range(held: _Held, first: str, last: str) -> tuple[_Held, Result]:
    text = held or ""
    data = text if text.isascii() else bytes_of(text)
    begin, end = int(first), int(last)
    if begin > end and begin < 0:
        return held, ""
    # A negative index before the start means the first byte.
    begin, end = (max(0, place + len(data)) if place < 0 else place for place in (begin, end))
    part = data[begin : end + 1]
    return held, part if isinstance(part, str) else text_of(part)


def _length(held: _Held) -> tuple[_Held, Result]:
    return held, _bytes_in(held or "")


def _bytes_in(text: str) -> int:
    return len(text if text.isascii() else bytes_of(text))


_newest: list[tuple[str, int]] = [("", 0)]
"""The long value that was built last, and the most bytes that it takes in a message."""


def _fault_of_size(whole: str, held: _Held, added: int, *bound: str) -> Failure | None:
    """
    Return a Failure if *whole* would exceed *bound* bytes in a message, otherwise None.

    It is *held* with *added* new characters. To measure it takes twenty times as long as to build
    it, so a series of changes to one value is measured only when it may have reached the bound.
    """
    if not bound:
        return None
    bytes_max = integer(bound[0])
    if bytes_max is None:
        return NO_INTEGER
    if ESCAPE_BYTES_MAX * len(whole) + 2 <= bytes_max:
        return None
    newest, size = _newest[0]
    size += ESCAPE_BYTES_MAX * added
    if not (held and held is newest and whole.isascii() and size <= bytes_max):
        size = bytes_in_message(whole)
    if size <= bytes_max:
        _newest[0] = whole, size
        return None
    return Failure(
        f"ERR the text would be too large: it would take {size} bytes in a message, and "
        f"{bytes_max} is the most"
    )


# ---------------------------------------------------------------------------------------- many keys


def _delete(state: Texts, arguments: Command) -> _Applied:
    there = [key for key in dict.fromkeys(arguments) if key in state]
    for key in there:
        state = state.delete(key)
    return state, len(there)


def _exists(state: Texts, arguments: Command) -> _Applied:
    return state, sum(key in state for key in arguments)


def _set_many(state: Texts, arguments: Command) -> _Applied:
    return state.update(zip(arguments[::2], arguments[1::2], strict=True)), True


def _set_many_new(state: Texts, arguments: Command) -> _Applied:
    if any(key in state for key in arguments[::2]):
        return state, 0
    return _set_many(state, arguments)[0], 1


def _get_many(state: Texts, arguments: Command) -> _Applied:
    texts = tuple(map(state.get, arguments))
    return state, texts if sum(map(len, filter(None, texts))) <= REPLY_CHARACTERS_MAX else TOO_LONG


def _rename(state: Texts, arguments: Command) -> _Applied:
    key, new_key = arguments
    held = state.get(key)
    if held is None:
        return state, Failure("ERR no such key")
    return state.delete(key).set(new_key, held), True


# ---------------------------------------------------------------------------------------- all there


def _keys(state: Texts, arguments: Command) -> _Applied:
    matches = matcher(arguments[0])
    return state, tuple(sorted(key for key in state if matches(key)))


class ScanPart(NamedTuple):
    """
    The range of one SCAN: matching keys with checksums from *begin* up to, but excluding, *end*.

    The order of checksums does not change when keys are added or deleted, so a scan finds every key
    that exists throughout. The cursor is the checksum at which to continue.
    """

    begin: int
    end: int
    matches: Callable[[str], object]

    @property
    def next_cursor(self) -> str:
        """The cursor of the next range; 0 after the last."""
        return str(self.end % 2**32)

    def has(self, key: str) -> bool:
        """Tell whether *key* is in this part."""
        return self.begin <= crc32(key.encode()) < self.end and bool(self.matches(key))


def scan_part(count: int, arguments: Command) -> ScanPart:
    """Return the range that a SCAN with these *arguments* covers among *count* keys."""
    cursor, *options = arguments
    given = _scan_options(options)
    steps = min(SCAN_STEPS_MAX, max(1, count // int(given.get("COUNT", SCAN_COUNT))))
    begin = int(cursor)
    is_looked_for = given.get("TYPE", "string").lower() == "string"
    matches = matcher(given.get("MATCH", "*")) if is_looked_for else _matches_nothing
    return ScanPart(begin, min(2**32, begin + 2**32 // steps), matches)


def _matches_nothing(_: str) -> bool:
    return False


def _scan(state: Texts, arguments: Command) -> _Applied:
    part = scan_part(len(state), arguments)
    return state, (part.next_cursor, tuple(sorted(filter(part.has, state))))


def _size(state: Texts, arguments: Command) -> _Applied:
    del arguments
    return state, len(state)


def _any_key(state: Texts, arguments: Command) -> _Applied:
    # The proposer drew the random number, so that all servers pick the same key.
    draw = int(arguments[0]) if arguments else 0
    return state, min(state, key=lambda key: (crc32(key.encode()) ^ draw, key), default=None)


def _clear(state: Texts, arguments: Command) -> _Applied:
    if arguments and arguments[0].upper() not in ("ASYNC", "SYNC"):
        return state, Failure(SYNTAX)
    return Map(), True


def _memory(state: Texts, arguments: Command) -> _Applied:
    _, key, *_ = arguments
    held = state.get(key)
    return state, None if held is None else _bytes_in(key) + _bytes_in(held)


# ---------------------------------------------------------------------------------------- the table


def _row(
    apply: Callable[[Texts, Command], _Applied],
    usage: str,
    returns: str,
    does: str,
    *,
    reads: bool = False,
) -> StringCommand:
    return StringCommand(form_of(usage, returns=returns, does=does, reads=reads), apply)


_read = partial(_row, reads=True)

_ROWS = (
    _row(
        _set,
        "SET key value [NX | XX] [GET]",
        "OK, or nil if not done; with `GET`, the old value",
        "sets the value; with `NX` only a new key, with `XX` only an existing one",
    ),
    _read(_get, "GET key", "the value, or nil", "reads"),
    _row(
        _of_one_key(_compare_and_set),
        "CAS key expected new",
        "OK or nil",
        "sets *new* if the value is *expected*",
    ),
    _row(_delete, "DEL key [key ...]", "how many there were", "deletes"),
    _row(_delete, "UNLINK key [key ...]", "how many there were", "deletes"),
    _read(_exists, "EXISTS key [key ...]", "how many there are", "counts"),
    _read(_exists, "TOUCH key [key ...]", "how many there are", "counts"),
    _row(_of_one_key(_set_new), "SETNX key value", "1, or 0 if not done", "sets a new key only"),
    _row(
        _of_one_key(lambda held, value: (value, held)),
        "GETSET key value",
        "the old value, or nil",
        "sets the value",
    ),
    _row(
        _of_one_key(lambda held: (None, held)),
        "GETDEL key",
        "the value, or nil",
        "reads and deletes",
    ),
    _row(_of_one_key(_add), "INCR key", "the sum", "adds 1; a missing key counts as 0"),
    _row(_of_one_key(_add), "INCRBY key increment", "the sum", "adds *increment*"),
    _row(_of_one_key(partial(_add, sign=-1)), "DECR key", "the difference", "subtracts 1"),
    _row(
        _of_one_key(partial(_add, sign=-1)),
        "DECRBY key decrement",
        "the difference",
        "subtracts *decrement*",
    ),
    _row(
        _of_one_key(_add_float),
        "INCRBYFLOAT key increment",
        "the sum, as a string",
        "adds a number with a decimal point",
    ),
    _row(
        _of_one_key(_append),
        "APPEND key value [bytes_max]",
        "the length in bytes",
        "appends; fails if the value would take more than *bytes_max*",
    ),
    _read(_of_one_key(_length), "STRLEN key", "the length in bytes", "measures the value"),
    _read(_of_one_key(_get_range), "GETRANGE key start end", "a part", "reads some bytes"),
    _row(
        _of_one_key(_set_range),
        "SETRANGE key offset value [bytes_max]",
        "the length in bytes",
        "overwrites a part of the value, from byte *offset* on",
    ),
    _row(_set_many, "MSET key value [key value ...]", "OK", "sets all in one step"),
    _row(
        _set_many_new,
        "MSETNX key value [key value ...]",
        "1, or 0 if not done",
        "sets all in one step, if none of the keys exists",
    ),
    _read(_get_many, "MGET key [key ...]", "texts and nils", "reads all in one step"),
    _row(_rename, "RENAME key newkey", "OK", "moves the value to another key"),
    _read(
        _of_one_key(lambda held: (held, "none" if held is None else "string")),
        "TYPE key",
        "`string` or `none`",
        "tells whether the key exists",
    ),
    _read(
        _keys,
        "KEYS pattern",
        "sorted keys",
        "finds keys that match `*`, `?`, `[abc]`, `[^a]`, `[a-z]`",
    ),
    _read(
        _scan,
        "SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "the next cursor, and keys",
        "finds some keys at a time; start and end at cursor 0",
    ),
    _read(_any_key, "RANDOMKEY [draw]", "a key, or nil", "draws one"),
    _read(_size, "DBSIZE", "a number", "counts the keys"),
    _row(_clear, "FLUSHDB [ASYNC | SYNC]", "OK", "deletes all keys"),
    _row(_clear, "FLUSHALL [ASYNC | SYNC]", "OK", "deletes all keys"),
    _read(
        _memory,
        "MEMORY USAGE key [SAMPLES count]",
        "a number, or nil",
        "counts the bytes of the key and its value",
    ),
)

COMMANDS: Mapping[str, StringCommand] = {row.form.usage.split()[0]: row for row in _ROWS}
"""The commands by name."""

CLEARING = frozenset({"FLUSHDB", "FLUSHALL"})
"""The commands that change keys without naming them."""

BOUNDED = {"APPEND": 3, "SETRANGE": 4}
"""The commands that can grow a value, with the number of words before the size limit."""

NUMBERS = {
    "INCRBY": slice(1, 2),
    "DECRBY": slice(1, 2),
    "GETRANGE": slice(1, 3),
    "SETRANGE": slice(1, 2),
    "RANDOMKEY": slice(1),
}
"""The positions of each command's integer arguments."""

OF_FIRST_VERSION: Mapping[str, StringCommand] = {
    name: COMMANDS[name]
    for name in (
        *("SET", "GET", "CAS", "DEL", "EXISTS", "INCR", "INCRBY"),
        *("APPEND", "MSET", "MGET", "KEYS", "SCAN", "DBSIZE"),
    )
} | {"APPEND": COMMANDS["APPEND"]._replace(apply=_of_one_key(partial(_append, is_first=True)))}
"""The commands of the first release, with their original behaviour."""

# ---------------------------------------------------------------------------------------- arguments


def argument_fault(command: Command) -> str | None:
    """Return what is wrong with the options, numbers and patterns of *command*."""
    name, *arguments = command
    match command:
        case ("KEYS", pattern) if len(pattern) > PATTERN_CHARACTERS_MAX:
            return LONG_PATTERN
        case ("SCAN", cursor, *options):
            return _scan_fault(cursor, options)
        case ("MSET" | "MSETNX", *pairs) if len(pairs) % 2:
            return f"ERR wrong number of arguments for '{name.lower()}' command"
        case ("MEMORY", subcommand, *_) if subcommand.upper() != "USAGE":
            return f"ERR unknown subcommand '{subcommand}'."
        case ("SET", _, _, *options):
            return None if _set_options(options) is not None else SYNTAX
        case _:
            return _number_fault(name, arguments)


def _number_fault(name: str, arguments: list[str]) -> str | None:
    """Return what is wrong with the numbers among the *arguments*."""
    if name == "INCRBYFLOAT":
        if _INFINITE.fullmatch(arguments[1]):
            return "ERR increment would produce NaN or Infinity"
        return NO_FLOAT.text if _decimal(arguments[1]) is None else None
    numbers = [integer(argument) for argument in arguments[NUMBERS.get(name, slice(0))]]
    if None in numbers:
        return NO_INTEGER.text
    if name == "DECRBY" and numbers == [-INTEGER_MAX - 1]:
        return "ERR decrement would overflow"
    if name == "SETRANGE" and arguments[1].startswith("-"):
        return "ERR offset is out of range"
    return None


def _set_options(options: list[str]) -> frozenset[str] | None:
    """Return the options of a SET; None if they are invalid or contradict each other."""
    wanted = frozenset(option.upper() for option in options)
    is_known = wanted <= {"NX", "XX", "GET"} and len(wanted) == len(options)
    return wanted if is_known and not {"NX", "XX"} <= wanted else None


def _scan_fault(cursor: str, options: list[str]) -> str | None:
    if not (_is_digits(cursor) and len(cursor) <= len(str(2**32)) and int(cursor) < 2**32):
        return "ERR invalid cursor"
    given = _scan_options(options)
    if len(given) * 2 != len(options) or not given.keys() <= {"MATCH", "COUNT", "TYPE"}:
        return SYNTAX
    if len(given.get("MATCH", "")) > PATTERN_CHARACTERS_MAX:
        return LONG_PATTERN
    count = given.get("COUNT", "1")
    if integer(count) is None:
        return NO_INTEGER.text
    return SYNTAX if int(count) < 1 else None


def _scan_options(options: list[str]) -> dict[str, str]:
    return {name.upper(): value for name, value in zip(options[::2], options[1::2], strict=False)}


def integer(text: str) -> int | None:
    """Parse *text* as an integer by Redis's rules; None if it is invalid."""
    digits = text.removeprefix("-")
    if not _is_digits(digits) or len(digits) > len(str(INTEGER_MAX)):
        return None
    if digits.startswith("0") and text != "0":
        return None
    number = int(text)
    return number if -INTEGER_MAX - 1 <= number <= INTEGER_MAX else None


def _is_digits(text: str) -> bool:
    return text.isascii() and text.isdigit()


def _decimal(text: str) -> Decimal | None:
    """Parse *text* as a decimal number; None if it is invalid or too large."""
    if len(text) >= FLOAT_CHARACTERS_MAX or not _FLOAT.fullmatch(text):
        return None
    number = Decimal(text)
    return number if number.adjusted() <= FLOAT_EXPONENT_MAX else None
