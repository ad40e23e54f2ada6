"""
The extra arguments that a server appends to a client's command before it is replicated.

There are at most two, and no client can send them itself. The first holds the server's limit on the
size of values. It may also hold the *reserve*: the number of bytes by which the command may exceed
the storage quota. The second is the prefix that identifies the command's database. Database 0 has
no prefix.

>>> injected = InjectedArguments(database=1, reserve_bytes=500)
>>> split_injected(inject_arguments(("SET", "k", "v"), injected))
(('SET', 'k', 'v'), InjectedArguments(database=1, bytes_max=16777216, reserve_bytes=500))
"""

from typing import NamedTuple

from multipaxos.machines.keyspace.databases import append_database, split_database
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import SIZE_LIMIT_PREFIX, VALUE_LIMIT_DEFAULT

_RESERVE_SEPARATOR = "+"


class InjectedArguments(NamedTuple):
    """The settings that the receiving server appends to a command, so that all servers use them."""

    database: int = 0
    """The number of the database that the command runs in."""
    bytes_max: int | None = None
    """The limit on the size of values that the command builds; None for the default."""
    reserve_bytes: int = 0
    """
    By how many bytes the request that contains the command may exceed the quota.

    Only versions 8 and later of the state machine support this field.
    """


def inject_arguments(command: Command, injected: InjectedArguments) -> Command:
    """Return *command*, which has no injected arguments yet, with *injected* appended."""
    database, bytes_max, reserve = injected
    if reserve:
        size_limit = bytes_max or VALUE_LIMIT_DEFAULT
        command = *command, f"{SIZE_LIMIT_PREFIX}{size_limit}{_RESERVE_SEPARATOR}{reserve}"
    elif bytes_max is not None:
        command = *command, f"{SIZE_LIMIT_PREFIX}{bytes_max}"
    return append_database(command, database)


def split_injected(command: Command) -> tuple[Command, InjectedArguments]:
    """
    Split *command* into the original command and the settings that a server has appended to it.

    This is the inverse of :func:`inject_arguments`.
    """
    command, database = split_database(command)
    stripped, bytes_max = split_size_limit(command)
    reserve = "" if bytes_max is None else command[-1].partition(_RESERVE_SEPARATOR)[2]
    return stripped, InjectedArguments(database, bytes_max, _parse_digits(reserve) or 0)


def split_size_limit(command: Command) -> tuple[Command, int | None]:
    """
    Return *command* without the appended limit on the size of values, and that limit.

    The limit is None if the command has none. The limit is looked for in the last argument, so the
    caller must first remove the database prefix.
    """
    if not command[-1].startswith(SIZE_LIMIT_PREFIX):
        return command, None
    digits, _, _ = command[-1][len(SIZE_LIMIT_PREFIX) :].partition(_RESERVE_SEPARATOR)
    bytes_max = _parse_digits(digits)
    return (command, None) if bytes_max is None else (command[:-1], bytes_max)


def _parse_digits(digits: str) -> int | None:
    return int(digits) if digits.isascii() and digits.isdigit() else None
