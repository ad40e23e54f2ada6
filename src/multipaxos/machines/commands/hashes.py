"""The replicated state machine's implementation of Redis's commands on hashes."""

from collections.abc import Sequence
from decimal import Decimal
from functools import partial
from typing import Any

from multipaxos.machines.collections.data_types import Hash
from multipaxos.machines.commands import numbers
from multipaxos.machines.commands.all_keys import SCAN_CONVERTERS
from multipaxos.machines.commands.collection_access import (
    SCAN_USAGE,
    parse_signed_count,
    random_pairs_reply,
    remove_batch,
    scan_reply,
)
from multipaxos.machines.declaring.command_parser import try_parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.reply_shapes import MAP, PAIRS
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result
from multipaxos.machines.texts.sizes import REPLY_CHARACTERS_MAX, REPLY_TOO_LONG

COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes

# ------------------------------------------------------------------------------------- named fields


def _set_batch(keyspace: Keyspace, key: str, batch: list[Sequence[str]]) -> list[int]:
    pairs_per_command = (zip(pairs[::2], pairs[1::2], strict=True) for pairs in batch)
    return Hash(keyspace, key).update_batch(pairs_per_command)


@writes("HSET key field value [field value ...]", is_cheap=True, run_batch=_set_batch)
def _set(keyspace: Keyspace, key: str, *pairs: str) -> Result:
    return Hash(keyspace, key).update(zip(pairs[::2], pairs[1::2], strict=True))


@writes("HMSET key field value [field value ...]", is_cheap=True)
def _set_many(keyspace: Keyspace, key: str, *pairs: str) -> Result:
    _set(keyspace, key, *pairs)
    return True


@writes("HSETNX key field value", is_cheap=True)
def _set_if_new(keyspace: Keyspace, key: str, field: str, value: str) -> Result:
    fields = Hash(keyspace, key)
    return fields.update([(field, value)]) if fields.get(field) is None else 0


@reads("HGET key field", is_cheap=True)
def _get(keyspace: Keyspace, key: str, field: str) -> Result:
    return Hash(keyspace, key).get(field)


@reads("HMGET key field [field ...]", is_cheap=True)
def _get_many(keyspace: Keyspace, key: str, *fields: str) -> Result:
    values: list[str | None] = []
    characters = 0
    for value in map(Hash(keyspace, key).get, fields):
        values.append(value)
        characters += len(value or "")
        if characters > REPLY_CHARACTERS_MAX and keyspace.features.allows_large_requests:
            break  # Stop early: each value is a copy, and too many copies would exhaust memory.
    return tuple(values) if characters <= REPLY_CHARACTERS_MAX else REPLY_TOO_LONG


@reads("HEXISTS key field", is_cheap=True)
def _exists(keyspace: Keyspace, key: str, field: str) -> Result:
    return int(Hash(keyspace, key).get(field) is not None)


@reads("HSTRLEN key field")
def _length_of_value(keyspace: Keyspace, key: str, field: str) -> Result:
    return keyspace.features.byte_length(Hash(keyspace, key).get(field) or "")


@writes("HDEL key field [field ...]", is_cheap=True, run_batch=partial(remove_batch, Hash))
def _delete(keyspace: Keyspace, key: str, *fields: str) -> Result:
    return Hash(keyspace, key).remove(fields)


@writes("HINCRBY key field increment", is_cheap=True)
def _increment(keyspace: Keyspace, key: str, field: str, increment: int) -> Result:
    fields = Hash(keyspace, key)
    value = fields.get(field)
    number = 0 if value is None else try_parse_int(value)
    if number is None:
        raise CommandFailedError("ERR hash value is not an integer")
    total = numbers.sum_of_integers(number, increment)
    fields.update([(field, str(total))])
    return total


@writes(
    "HINCRBYFLOAT key field increment",
    converters={"increment": partial(numbers.parse_finite, "ERR value is NaN or Infinity")},
)
def _increment_float(keyspace: Keyspace, key: str, field: str, increment: Decimal) -> Result:
    fields = Hash(keyspace, key)
    value = fields.get(field)
    keyspace.add_command_cost(numbers.cost_to_add(value, increment))
    old_value = "0" if value is None else value
    number = numbers.parse_decimal(old_value, "ERR hash value is not a float")
    total = numbers.sum_of_decimals(number, increment)
    fields.update([(field, total)])
    return total


# --------------------------------------------------------------------------------------- all fields


@reads("HLEN key", is_cheap=True)
def _length(keyspace: Keyspace, key: str) -> Result:
    return len(Hash(keyspace, key))


@reads("HGETALL key", reply_shape=MAP)
def _get_all(keyspace: Keyspace, key: str) -> Result:
    # A generator lets other threads run.
    return tuple(item for pair in Hash(keyspace, key).all() for item in pair)


@reads("HKEYS key")
def _fields(keyspace: Keyspace, key: str) -> Result:
    return tuple([field for field, _ in Hash(keyspace, key).all()])


@reads("HVALS key")
def _values(keyspace: Keyspace, key: str) -> Result:
    return tuple([value for _, value in Hash(keyspace, key).all()])


@reads(
    "HRANDFIELD key [count] [WITHVALUES] [DRAW draw]",
    converters={"count": parse_signed_count},
    reply_shape_by_option={"WITHVALUES": PAIRS},
)
def _random_fields(keyspace: Keyspace, *arguments: Any) -> Result:
    return random_pairs_reply(Hash, str, keyspace, *arguments)


@reads(f"HSCAN {SCAN_USAGE}", converters=SCAN_CONVERTERS)
def _scan(keyspace: Keyspace, key: str, *arguments: Any) -> Result:
    return scan_reply(keyspace, Hash(keyspace, key), tuple, *arguments)
