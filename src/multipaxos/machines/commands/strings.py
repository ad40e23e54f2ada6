"""
The replicated state machine's implementation of Redis's commands on strings and keys.

`Redis's documentation <https://redis.io/commands>`_ has the details.
"""

from decimal import Decimal
from functools import partial

from multipaxos.machines.commands import numbers
from multipaxos.machines.declaring.command_parser import (
    SYNTAX_ERROR,
    ascii_upper,
    int_at_least,
    parse_int,
    try_parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.reply_shapes import STATUS
from multipaxos.machines.keyspace.entries import INTEGER_MAX, TimeToLive
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result
from multipaxos.machines.texts.sizes import REPLY_CHARACTERS_MAX, REPLY_TOO_LONG

STRING_BYTES_MAX = 512 * 1024 * 1024
"""The maximum size of a Redis string, in bytes."""

EXPIRY_OPTIONS = "EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds"

COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes

# ------------------------------------------------------------------------------------- whole values


@writes(f"SET key value [NX | XX] [GET] [{EXPIRY_OPTIONS} | KEEPTTL]", is_cheap=True)
def _set(
    keyspace: Keyspace,
    key: str,
    value: str,
    condition: str | None = None,
    get: str | None = None,
    ttl: TimeToLive | str | None = None,
) -> Result:
    old = keyspace.get(key) if get else None
    if condition and (condition == "NX") == keyspace.exists(key):
        return old if get else False
    if ttl is None:
        keyspace.put(key, value)
    elif type(ttl) is TimeToLive:
        keyspace.put(key, value, keyspace.expiry_after(ttl))
    else:  # KEEPTTL
        keyspace.put(key, value, keyspace.expiry(key))
    return old if get else True


@writes("SETEX key seconds value", "PSETEX key milliseconds value", is_cheap=True)
def _set_with_ttl(keyspace: Keyspace, key: str, ttl: TimeToLive, value: str) -> Result:
    return _set(keyspace, key, value, ttl=ttl)


@writes("SETNX key value", "MSETNX key value [key value ...]", is_cheap=True)
def _set_if_new(keyspace: Keyspace, *pairs: str) -> Result:
    are_new = not any(map(keyspace.exists, pairs[::2]))
    return int(are_new and _set_many(keyspace, *pairs))


@writes("MSET key value [key value ...]", is_cheap=True)
def _set_many(keyspace: Keyspace, *pairs: str) -> bool:
    for key, value in zip(pairs[::2], pairs[1::2], strict=True):
        keyspace.put(key, value)
    return True


@writes("GETSET key value", is_cheap=True, keeps_long_result_for_retry=True)
def _get_and_set(keyspace: Keyspace, key: str, value: str) -> Result:
    return _set(keyspace, key, value, get="GET")


@writes("CAS key expected new", is_cheap=True)
def _compare_and_set(keyspace: Keyspace, key: str, expected: str, new: str) -> Result:
    return keyspace.has_value(key, expected) and _set(keyspace, key, new)


@reads("GET key", is_cheap=True)
def _get(keyspace: Keyspace, key: str) -> Result:
    return keyspace.get(key)


@reads("MGET key [key ...]", is_cheap=True)
def _get_many(keyspace: Keyspace, *key_names: str) -> Result:
    values = tuple(map(keyspace.get_if_string, key_names))
    characters = sum(map(len, filter(None, values)))
    return values if characters <= REPLY_CHARACTERS_MAX else REPLY_TOO_LONG


@writes("DEL key [key ...]", "UNLINK key [key ...]", is_cheap=True)
def _delete(keyspace: Keyspace, *key_names: str) -> Result:
    return sum(map(keyspace.delete, key_names))


@writes("GETDEL key", is_cheap=True, keeps_long_result_for_retry=True)
def _get_and_delete(keyspace: Keyspace, key: str) -> Result:
    value = keyspace.get(key)
    keyspace.delete(key)
    return value


@reads("EXISTS key [key ...]", "TOUCH key [key ...]", is_cheap=True)
def _exists(keyspace: Keyspace, *key_names: str) -> Result:
    return sum(map(keyspace.exists, key_names))


@reads("TYPE key", is_cheap=True, reply_shape=STATUS)
def _type(keyspace: Keyspace, key: str) -> Result:
    return keyspace.type_name(key) or "none"


@writes("RENAME key newkey")
def _rename(keyspace: Keyspace, key: str, new_key: str) -> Result:
    if not keyspace.exists(key):
        raise CommandFailedError("ERR no such key")
    keyspace.move(key, new_key)
    if key == new_key:
        keyspace.untouch()  # A write that changes nothing does not abort a WATCH.
    return True


@writes("RENAMENX key newkey")
def _rename_if_new(keyspace: Keyspace, key: str, new_key: str) -> Result:
    if keyspace.exists(key) and keyspace.exists(new_key):
        return 0
    _rename(keyspace, key, new_key)
    return 1


@writes("COPY sourcekey destinationkey [DB database] [REPLACE]")
def _copy(
    keyspace: Keyspace,
    key: str,
    new_key: str,
    database: int | None = None,
    replace: str | None = None,
) -> Result:
    return int(keyspace.copy(key, new_key, database, replaces=bool(replace)))


@writes("MOVE key database")
def _move(keyspace: Keyspace, key: str, database: int) -> Result:
    return int(keyspace.copy(key, key, database, replaces=False) and keyspace.delete(key))


# ------------------------------------------------------------------------------------------ numbers


@writes("INCR key", "INCRBY key increment", is_cheap=True)
def _increment(keyspace: Keyspace, key: str, increment: int = 1) -> Result:
    value = keyspace.get(key)
    number = 0 if value is None else parse_int(value)
    total = numbers.sum_of_integers(number, increment)
    keyspace.put(key, str(total), keyspace.expiry(key))
    return total


_parse_decrement = int_at_least(-INTEGER_MAX, "ERR decrement would overflow", parse_int)


@writes(
    "DECR key", "DECRBY key decrement", converters={"decrement": _parse_decrement}, is_cheap=True
)
def _subtract(keyspace: Keyspace, key: str, decrement: int = 1) -> Result:
    return _increment(keyspace, key, -decrement)


@writes(
    "INCRBYFLOAT key increment",
    converters={
        "increment": partial(numbers.parse_finite, "ERR increment would produce NaN or Infinity")
    },
)
def _increment_float(keyspace: Keyspace, key: str, increment: Decimal) -> Result:
    value = keyspace.get(key)
    keyspace.add_cost(numbers.cost_to_add(value, increment))
    number = numbers.parse_decimal("0" if value is None else value)
    total = numbers.sum_of_decimals(number, increment)
    keyspace.put(key, total, keyspace.expiry(key))
    return total


# ---------------------------------------------------------------------------------- parts of values


@writes("APPEND key value [bytes_max]")
def _append(keyspace: Keyspace, key: str, value: str, bytes_max: str | None = None) -> Result:
    size_max = None if bytes_max is None else parse_int(bytes_max)
    suffix = keyspace.features.bytes_of(value)
    data = keyspace.read(key) + suffix
    keyspace.write(key, data, added=len(suffix), size_max=size_max)
    return len(data)


_parse_offset = int_at_least(0, "ERR offset is out of range", parse_int)


@writes("SETRANGE key offset value [bytes_max]", converters={"offset": _parse_offset})
def _set_range(
    keyspace: Keyspace, key: str, offset: int, value: str, bytes_max: str | None = None
) -> Result:
    new_bytes = keyspace.features.bytes_of(value)
    end = offset + len(new_bytes)
    if not new_bytes:
        return keyspace.length(key)
    # This raises for a key of the wrong type, which Redis reports before any other error.
    keyspace.peek(key)
    starts_past_limit = bytes_max is not None and offset > (try_parse_int(bytes_max) or 0)
    if end > STRING_BYTES_MAX or starts_past_limit:
        raise CommandFailedError("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
    size_max = None if bytes_max is None else parse_int(bytes_max)
    old = keyspace.read(key)
    keyspace.add_cost(offset // 4)
    data = old[:offset].ljust(offset, b"\0") + new_bytes + old[end:]
    keyspace.write(key, data, added=end - min(offset, len(old)), size_max=size_max)
    return len(data)


@reads("GETRANGE key start end")
def _get_range(keyspace: Keyspace, key: str, start: int, end: int) -> Result:
    if keyspace.peek(key) is None or end < start < 0:
        return ""
    # A negative index counts from the end. An index that reaches too far back becomes 0.
    if start < 0:
        start = max(0, start + keyspace.length(key))
    if end < 0:
        end = max(0, end + keyspace.length(key))
    return keyspace.value_from_bytes(keyspace.read(key, start, end + 1))


@reads("STRLEN key")
def _length(keyspace: Keyspace, key: str) -> Result:
    return keyspace.length(key)


def _check_memory_subcommand(argument: str) -> None:
    if ascii_upper(argument) != "USAGE":
        raise CommandFailedError(f"ERR unknown subcommand '{argument}'.")


@reads(
    "MEMORY USAGE key [SAMPLES count]",
    converters={
        "USAGE": _check_memory_subcommand,
        "count": int_at_least(0, SYNTAX_ERROR, parse_int),
    },
)
def _memory(keyspace: Keyspace, _: object, key: str, *_samples: object) -> Result:
    if not keyspace.exists(key):
        return None
    header = keyspace.header(key)  # Only a collection has a header, which records its size.
    key_bytes = keyspace.features.byte_length(key)
    value_bytes = header.characters if header else keyspace.length(key)
    return key_bytes + value_bytes
