"""Redis's commands on hashes."""

from collections.abc import Sequence
from decimal import Decimal
from functools import partial
from typing import Any

from multipaxos.machines.collections.kinds import Hash
from multipaxos.machines.commands import numbers
from multipaxos.machines.commands.all_keys import SCAN_KINDS
from multipaxos.machines.commands.selections import SCAN, any_pairs, remove_each, scanned, signed
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.reply_shapes import MAP, PAIRS
from multipaxos.machines.declaring.syntax import integer
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import FailedError, Result
from multipaxos.machines.texts.sizes import REPLY_CHARACTERS_MAX, TOO_LONG

COMMANDS = Table()
reads, writes = COMMANDS.reads, COMMANDS.writes

# ------------------------------------------------------------------------------------- named fields


def _set_each(keys: Keyspace, key: str, series: list[Sequence[str]]) -> list[int]:
    return Hash(keys, key).update_each(zip(one[::2], one[1::2], strict=True) for one in series)


@writes("HSET key field value [field value ...]", is_light=True, series=_set_each)
def _set(keys: Keyspace, key: str, *pairs: str) -> Result:
    return Hash(keys, key).update(zip(pairs[::2], pairs[1::2], strict=True))


@writes("HMSET key field value [field value ...]", is_light=True)
def _set_many(keys: Keyspace, key: str, *pairs: str) -> Result:
    _set(keys, key, *pairs)
    return True


@writes("HSETNX key field value", is_light=True)
def _set_if_new(keys: Keyspace, key: str, field: str, value: str) -> Result:
    fields = Hash(keys, key)
    return fields.update([(field, value)]) if fields.get(field) is None else 0


@reads("HGET key field", is_light=True)
def _get(keys: Keyspace, key: str, field: str) -> Result:
    return Hash(keys, key).get(field)


@reads("HMGET key field [field ...]", is_light=True)
def _get_many(keys: Keyspace, key: str, *fields: str) -> Result:
    values, characters = list[str | None](), 0
    for value in map(Hash(keys, key).get, fields):
        values.append(value)
        characters += len(value or "")
        if characters > REPLY_CHARACTERS_MAX and keys.coding.takes_large_requests:
            break  # Stop early: each value is a copy, and too many copies would exhaust memory.
    return tuple(values) if characters <= REPLY_CHARACTERS_MAX else TOO_LONG


@reads("HEXISTS key field", is_light=True)
def _exists(keys: Keyspace, key: str, field: str) -> Result:
    return int(Hash(keys, key).get(field) is not None)


@reads("HSTRLEN key field")
def _length_of_value(keys: Keyspace, key: str, field: str) -> Result:
    return keys.coding.length_of(Hash(keys, key).get(field) or "")


@writes("HDEL key field [field ...]", is_light=True, series=partial(remove_each, Hash))
def _delete(keys: Keyspace, key: str, *fields: str) -> Result:
    return Hash(keys, key).remove(fields)


@writes("HINCRBY key field increment", is_light=True)
def _add(keys: Keyspace, key: str, field: str, increment: int) -> Result:
    fields = Hash(keys, key)
    value = fields.get(field)
    number = 0 if value is None else integer(value)
    if number is None:
        raise FailedError("ERR hash value is not an integer")
    total = numbers.sum_of_integers(number, increment)
    fields.update([(field, str(total))])
    return total


@writes(
    "HINCRBYFLOAT key field increment",
    kinds={"increment": partial(numbers.finite, "ERR value is NaN or Infinity")},
)
def _add_float(keys: Keyspace, key: str, field: str, increment: Decimal) -> Result:
    fields = Hash(keys, key)
    value = fields.get(field)
    keys.charge(numbers.work_to_add(value, increment))
    number = numbers.decimal("0" if value is None else value, "ERR hash value is not a float")
    total = numbers.sum_of_decimals(number, increment)
    fields.update([(field, total)])
    return total


# --------------------------------------------------------------------------------------- all fields


@reads("HLEN key", is_light=True)
def _length(keys: Keyspace, key: str) -> Result:
    return len(Hash(keys, key))


@reads("HGETALL key", shape=MAP)
def _get_all(keys: Keyspace, key: str) -> Result:
    # A generator lets other threads run.
    return tuple(word for pair in Hash(keys, key).all() for word in pair)


@reads("HKEYS key")
def _fields(keys: Keyspace, key: str) -> Result:
    return tuple([field for field, _ in Hash(keys, key).all()])


@reads("HVALS key")
def _values(keys: Keyspace, key: str) -> Result:
    return tuple([value for _, value in Hash(keys, key).all()])


@reads(
    "HRANDFIELD key [count] [WITHVALUES] [DRAW draw]",
    kinds={"count": signed},
    shape_with={"WITHVALUES": PAIRS},
)
def _any_fields(keys: Keyspace, *arguments: Any) -> Result:
    return any_pairs(Hash, str, keys, *arguments)


@reads(f"HSCAN {SCAN}", kinds=SCAN_KINDS)
def _scan(keys: Keyspace, key: str, *arguments: Any) -> Result:
    return scanned(keys, Hash(keys, key), tuple, *arguments)
