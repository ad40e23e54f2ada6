"""
Blocking pops, as the chain knows them: they never wait, and return None if they find nothing.

That is all they do in a transaction or a script. Otherwise the server that is asked does the
waiting, and this module tells it for what.
"""

from collections.abc import Sequence
from decimal import Decimal
from functools import partial
from math import ceil
from typing import Any, NamedTuple

from multipaxos.machines.commands import lists, sorted_sets
from multipaxos.machines.commands.numbers import decimal
from multipaxos.machines.commands.selections import SOME
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.reply_shapes import ARRAY, DOUBLE, PLAIN, SCORED, array
from multipaxos.machines.declaring.syntax import without_limit
from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import Command, FailedError, Failure, Result

COMMANDS = Table()

_SIDES = {"BLPOP": "LEFT", "BRPOP": "RIGHT", "BZPOPMIN": "MIN", "BZPOPMAX": "MAX"}
_MOVING = ("BLMOVE", "BRPOPLPUSH")


def _seconds(word: str) -> float:
    """Parse a timeout, and round it up to milliseconds."""
    seconds = decimal(word, "ERR timeout is not a float or out of range")
    if seconds > Decimal(INTEGER_MAX) / 1000:
        raise FailedError("ERR timeout is out of range")
    milliseconds = ceil(1000 * seconds)
    if milliseconds < 0:
        raise FailedError("ERR timeout is negative")
    return milliseconds / 1000


_writes = partial(COMMANDS.writes, kinds={"timeout": _seconds, "count": SOME}, returns_old=True)


def _pop_one(name: str, keys: Keyspace, *names_and_timeout: Any) -> Result:
    pop = sorted_sets.pop if name.startswith("BZ") else lists.pop
    popped = ((key, *pop(keys, key, _SIDES[name], 1)) for key in names_and_timeout[:-1])
    return next((one for one in popped if one[1:]), None)


for _name in _SIDES:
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


# ------------------------------------------------------------------------ for the server that waits


class Wait(NamedTuple):
    """A wait for a collection of this *type* at one of the *keys*; 0 *seconds* means for ever."""

    type: str
    keys: tuple[str, ...]
    seconds: float


def _arguments(command: Command) -> Sequence[Any]:
    return COMMANDS[command[0]].syntax.parse(without_limit(command)[0])


def wait_of(command: Command) -> Wait:
    """
    Return what the valid *command* waits for.

    >>> wait_of(("BRPOPLPUSH", "from", "to", "0.5"))
    Wait(type='list', keys=('from',), seconds=0.5)
    """
    name, keys = command[0], COMMANDS[command[0]].form.keys(without_limit(command)[0])
    seconds = next(one for one in _arguments(command) if isinstance(one, float))
    return Wait("zset" if "Z" in name else "list", keys[:1] if name in _MOVING else keys, seconds)


def undoing(command: Command, result: Any) -> Command | None:
    """
    Return what puts back the *result* of *command*; None if it took nothing, or was a move.

    A moved element is not lost, and its worker may have found it in the destination by now.

    >>> undoing(("BLMPOP", "0", "1", "q", "LEFT", "COUNT", "2"), ("q", ("a", "b")))
    ('LPUSH', 'q', 'b', 'a')
    """
    if result is None or isinstance(result, Failure) or command[0] in _MOVING:
        return None
    name, arguments = command[0], _arguments(command)
    key, *taken = result
    if "Z" in name:
        pairs = [taken] if name in _SIDES else taken[0]
        return ("ZADD", key, "NX", *(word for pair in pairs for word in reversed(pair)))
    side, elements = (_SIDES[name], taken) if name in _SIDES else (arguments[2], taken[0])
    return (f"{side[0]}PUSH", key, *reversed(elements))
