"""Redis's commands on strings. `Its documentation <https://redis.io/commands>`_ has the details."""

from decimal import Decimal
from functools import partial

from multipaxos.machines.commands import numbers
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.reply_shapes import STATUS
from multipaxos.machines.declaring.syntax import SYNTAX, at_least, capitals, integer, whole
from multipaxos.machines.keyspace.entries import INTEGER_MAX, Span
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import FailedError, Result
from multipaxos.machines.texts.sizes import REPLY_CHARACTERS_MAX, TOO_LONG

STRING_BYTES_MAX = 512 * 1024 * 1024
"""The maximum size of a Redis string, in bytes."""

WHEN = "EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds"

COMMANDS = Table()
reads, writes = COMMANDS.reads, COMMANDS.writes

# ------------------------------------------------------------------------------------- whole values


@writes(f"SET key value [NX | XX] [GET] [{WHEN} | KEEPTTL]", is_light=True)
def _set(
    keys: Keyspace,
    key: str,
    value: str,
    only: str | None = None,
    get: str | None = None,
    lifetime: Span | str | None = None,
) -> Result:
    old = keys.get(key) if get else None
    if only and (only == "NX") == keys.exists(key):
        return old if get else False
    if lifetime is None:
        keys.put(key, value)
    else:
        keys.put(key, value, keys.ending(lifetime) if type(lifetime) is Span else keys.expiry(key))
    return old if get else True


@writes("SETEX key seconds value", "PSETEX key milliseconds value", is_light=True)
def _set_for(keys: Keyspace, key: str, lifetime: Span, value: str) -> Result:
    return _set(keys, key, value, lifetime=lifetime)


@writes("SETNX key value", "MSETNX key value [key value ...]", is_light=True)
def _set_if_new(keys: Keyspace, *pairs: str) -> Result:
    are_new = not any(map(keys.exists, pairs[::2]))
    return int(are_new and _set_many(keys, *pairs))


@writes("MSET key value [key value ...]", is_light=True)
def _set_many(keys: Keyspace, *pairs: str) -> bool:
    for key, value in zip(pairs[::2], pairs[1::2], strict=True):
        keys.put(key, value)
    return True


@writes("GETSET key value", is_light=True, returns_old=True)
def _get_and_set(keys: Keyspace, key: str, value: str) -> Result:
    return _set(keys, key, value, get="GET")


@writes("CAS key expected new", is_light=True)
def _compare_and_set(keys: Keyspace, key: str, expected: str, new: str) -> Result:
    return keys.holds(key, expected) and _set(keys, key, new)


@reads("GET key", is_light=True)
def _get(keys: Keyspace, key: str) -> Result:
    return keys.get(key)


@reads("MGET key [key ...]", is_light=True)
def _get_many(keys: Keyspace, *names: str) -> Result:
    values = tuple(map(keys.string, names))
    return values if sum(map(len, filter(None, values))) <= REPLY_CHARACTERS_MAX else TOO_LONG


@writes("DEL key [key ...]", "UNLINK key [key ...]", is_light=True)
def _delete(keys: Keyspace, *names: str) -> Result:
    return sum(map(keys.delete, names))


@writes("GETDEL key", is_light=True, returns_old=True)
def _get_and_delete(keys: Keyspace, key: str) -> Result:
    value = keys.get(key)
    keys.delete(key)
    return value


@reads("EXISTS key [key ...]", "TOUCH key [key ...]", is_light=True)
def _exists(keys: Keyspace, *names: str) -> Result:
    return sum(map(keys.exists, names))


@reads("TYPE key", is_light=True, shape=STATUS)
def _type(keys: Keyspace, key: str) -> Result:
    return keys.kind(key) or "none"


@writes("RENAME key newkey")
def _rename(keys: Keyspace, key: str, new_key: str) -> Result:
    if not keys.exists(key):
        raise FailedError("ERR no such key")
    keys.move(key, new_key)
    if key == new_key:
        keys.untouch()
    return True


@writes("RENAMENX key newkey")
def _rename_unless_taken(keys: Keyspace, key: str, new_key: str) -> Result:
    if keys.exists(key) and keys.exists(new_key):
        return 0
    _rename(keys, key, new_key)
    return 1


@writes("COPY sourcekey destinationkey [DB database] [REPLACE]")
def _copy(
    keys: Keyspace, key: str, new_key: str, database: int | None = None, replace: str | None = None
) -> Result:
    return int(keys.copy(key, new_key, database, replaces=bool(replace)))


@writes("MOVE key database")
def _move(keys: Keyspace, key: str, database: int) -> Result:
    return int(keys.copy(key, key, database, replaces=False) and keys.delete(key))


# ------------------------------------------------------------------------------------------ numbers


@writes("INCR key", "INCRBY key increment", is_light=True)
def _add(keys: Keyspace, key: str, increment: int = 1) -> Result:
    value = keys.get(key)
    total = numbers.sum_of_integers(0 if value is None else whole(value), increment)
    keys.put(key, str(total), keys.expiry(key))
    return total


_decrement = at_least(-INTEGER_MAX, "ERR decrement would overflow", whole)


@writes("DECR key", "DECRBY key decrement", kinds={"decrement": _decrement}, is_light=True)
def _subtract(keys: Keyspace, key: str, decrement: int = 1) -> Result:
    return _add(keys, key, -decrement)


@writes(
    "INCRBYFLOAT key increment",
    kinds={"increment": partial(numbers.finite, "ERR increment would produce NaN or Infinity")},
)
def _add_float(keys: Keyspace, key: str, increment: Decimal) -> Result:
    value = keys.get(key)
    keys.spend(numbers.work_to_add(value, increment))
    total = numbers.sum_of_decimals(numbers.decimal("0" if value is None else value), increment)
    keys.put(key, total, keys.expiry(key))
    return total


# ---------------------------------------------------------------------------------- parts of values


@writes("APPEND key value [bytes_max]")
def _append(keys: Keyspace, key: str, value: str, bytes_max: str | None = None) -> Result:
    size_max, suffix = None if bytes_max is None else whole(bytes_max), keys.coding.bytes_of(value)
    data = keys.read(key) + suffix
    keys.write(key, data, added=len(suffix), size_max=size_max)
    return len(data)


_offset = at_least(0, "ERR offset is out of range", whole)


@writes("SETRANGE key offset value [bytes_max]", kinds={"offset": _offset})
def _set_range(
    keys: Keyspace, key: str, offset: int, value: str, bytes_max: str | None = None
) -> Result:
    part = keys.coding.bytes_of(value)
    end = offset + len(part)
    if not part:
        return keys.length(key)
    # This raises for a key of the wrong type, which Redis reports before any other error.
    keys.get(key)
    if end > STRING_BYTES_MAX or (bytes_max is not None and offset > (integer(bytes_max) or 0)):
        raise FailedError("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
    size_max, old = None if bytes_max is None else whole(bytes_max), keys.read(key)
    keys.spend(offset // 4)
    data = old[:offset].ljust(offset, b"\0") + part + old[end:]
    keys.write(key, data, added=end - min(offset, len(old)), size_max=size_max)
    return len(data)


@reads("GETRANGE key start end")
def _get_range(keys: Keyspace, key: str, start: int, end: int) -> Result:
    if keys.get(key) is None or end < start < 0:
        return ""
    # A negative index counts from the end. One that reaches too far back becomes 0.
    start, end = (max(0, at + keys.length(key)) if at < 0 else at for at in (start, end))
    return keys.value_of(keys.read(key, start, end + 1))


@reads("STRLEN key")
def _length(keys: Keyspace, key: str) -> Result:
    return keys.length(key)


def _usage(word: str) -> None:
    if capitals(word) != "USAGE":
        raise FailedError(f"ERR unknown subcommand '{word}'.")


@reads(
    "MEMORY USAGE key [SAMPLES count]", kinds={"USAGE": _usage, "count": at_least(0, SYNTAX, whole)}
)
def _memory(keys: Keyspace, _: object, key: str, *_samples: object) -> Result:
    if not keys.exists(key):
        return None
    head = keys.head(key)
    return keys.coding.length_of(key) + (head.characters if head else keys.length(key))
