"""
The replicated part of blocking pops such as BLPOP: it tries once, and never waits.

If there is nothing to pop, it returns None. The server that received the command then does the
waiting, and :mod:`.waits` tells that server what to wait for. Inside a transaction or a script
there is no waiting at all, as in Redis.
"""

from decimal import Decimal
from functools import partial
from math import ceil
from typing import Any

from multipaxos.machines.commands import lists, sorted_sets
from multipaxos.machines.commands.collection_access import parse_positive_count
from multipaxos.machines.commands.numbers import decimal_context, parse_decimal
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.reply_shapes import ARRAY, DOUBLE, MEMBER_AND_SCORE, PLAIN, array
from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

COMMANDS = DeclarationTable()

SIDES = {"BLPOP": "LEFT", "BRPOP": "RIGHT", "BZPOPMIN": "MIN", "BZPOPMAX": "MAX"}
_SECONDS_MAX = Decimal(f"{INTEGER_MAX}e-3")
_TIMEOUT_DIGITS = 28


def _parse_timeout(argument: str) -> float:
    """Parse a timeout, and round it up to milliseconds."""
    seconds = parse_decimal(argument, "ERR timeout is not a float or out of range")
    if seconds > _SECONDS_MAX:
        raise CommandFailedError("ERR timeout is out of range")
    milliseconds = ceil(decimal_context(_TIMEOUT_DIGITS).multiply(1000, seconds))
    if milliseconds < 0:
        raise CommandFailedError("ERR timeout is negative")
    return milliseconds / 1000


# Declares a write command by its usage line.
_writes = partial(
    COMMANDS.writes,
    converters={"timeout": _parse_timeout, "count": parse_positive_count},
    keeps_long_result_for_retry=True,
)


def _pop_from_first_nonempty(name: str, keyspace: Keyspace, *keys_and_timeout: Any) -> Result:
    pop = sorted_sets.pop if name.startswith("BZ") else lists.pop
    for key in keys_and_timeout[:-1]:
        if popped := pop(keyspace, key, SIDES[name], 1):
            return key, *popped
    return None


for _name in SIDES:
    # The RESP types of the reply; that of a PLAIN item follows from its Python type.
    _shape = array(PLAIN, PLAIN, DOUBLE) if _name.startswith("BZ") else ARRAY
    _declare = _writes(f"{_name} key [key ...] timeout", reply_shape=_shape)
    _declare(partial(_pop_from_first_nonempty, _name))


@_writes(
    "BLMOVE sourcekey destinationkey LEFT|RIGHT LEFT|RIGHT timeout",
    "BRPOPLPUSH sourcekey destinationkey timeout",
)
def _move(keyspace: Keyspace, *arguments: Any) -> Result:
    return lists.move(keyspace, *arguments[:-1])


@_writes("BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]", reply_shape=ARRAY)
def _pop_elements(keyspace: Keyspace, _: float, *arguments: Any) -> Result:
    return lists.pop_first_nonempty(keyspace, *arguments)


@_writes(
    "BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]",
    reply_shape=array(PLAIN, array(MEMBER_AND_SCORE)),
)
def _pop_members(keyspace: Keyspace, _: float, *arguments: Any) -> Result:
    return sorted_sets.pop_first_nonempty(keyspace, *arguments)
