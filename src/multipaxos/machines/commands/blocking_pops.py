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
from multipaxos.machines.commands.numbers import arithmetic, decimal
from multipaxos.machines.commands.selections import SOME
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.reply_shapes import ARRAY, DOUBLE, PLAIN, SCORED, array
from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import FailedError, Result

COMMANDS = Table()

SIDES = {"BLPOP": "LEFT", "BRPOP": "RIGHT", "BZPOPMIN": "MIN", "BZPOPMAX": "MAX"}
_SECONDS_MAX = Decimal(f"{INTEGER_MAX}e-3")
_TIMEOUT_DIGITS = 28


def _seconds(word: str) -> float:
    """Parse a timeout, and round it up to milliseconds."""
    seconds = decimal(word, "ERR timeout is not a float or out of range")
    if seconds > _SECONDS_MAX:
        raise FailedError("ERR timeout is out of range")
    milliseconds = ceil(arithmetic(_TIMEOUT_DIGITS).multiply(1000, seconds))
    if milliseconds < 0:
        raise FailedError("ERR timeout is negative")
    return milliseconds / 1000


_writes = partial(COMMANDS.writes, kinds={"timeout": _seconds, "count": SOME}, returns_old=True)


def _pop_one(name: str, keys: Keyspace, *names_and_timeout: Any) -> Result:
    pop = sorted_sets.pop if name.startswith("BZ") else lists.pop
    popped = ((key, *pop(keys, key, SIDES[name], 1)) for key in names_and_timeout[:-1])
    return next((one for one in popped if one[1:]), None)


for _name in SIDES:
    _shape = array(PLAIN, PLAIN, DOUBLE) if _name.startswith("BZ") else ARRAY
    _writes(f"{_name} key [key ...] timeout", shape=_shape)(partial(_pop_one, _name))


@_writes(
    "BLMOVE sourcekey destinationkey LEFT|RIGHT LEFT|RIGHT timeout",
    "BRPOPLPUSH sourcekey destinationkey timeout",
)
def _move(keys: Keyspace, *arguments: Any) -> Result:
    return lists.move(keys, *arguments[:-1])


@_writes("BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]", shape=ARRAY)
def _pop_elements(keys: Keyspace, _: float, *arguments: Any) -> Result:
    return lists.pop_first(keys, *arguments)


@_writes(
    "BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]", shape=array(PLAIN, array(SCORED))
)
def _pop_members(keys: Keyspace, _: float, *arguments: Any) -> Result:
    return sorted_sets.pop_first(keys, *arguments)
