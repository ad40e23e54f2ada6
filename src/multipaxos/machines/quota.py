"""
The quota: a rule of the chain that limits the size of its state.

All servers measure the state alike, so they refuse the same writes. A write that does not make the
state larger is never refused, so a state above its quota stays whole, and can be trimmed.
"""

from collections.abc import Iterable
from typing import NamedTuple
from weakref import ref

from immutables import Map

from multipaxos.machines import pipelines
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.sizes import COMMAND_BYTES_MAX
from multipaxos.machines.state_machine import (
    EXPIRED,
    Command,
    Failure,
    Result,
    State,
    StateMachine,
    apply_safely,
)
from multipaxos.machines.strings import FLOAT_CHARACTERS_MAX, integer

MIB = 2**20
ENTRY_BYTES = 128
"""What an entry counts beside its key and its value: about what it takes in memory."""
ITEM_BYTES = 8
"""What an item of a tuple counts beside its content."""

_OVER_QUOTA = "OOM the state would exceed its quota"
_NEVER_GROWING = frozenset(
    {
        *("DEL", "UNLINK", "GETDEL", "FLUSHDB", "FLUSHALL", "GETEX", "PERSIST", "EVALSHA"),
        *("EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", EXPIRED, MULTIPAXOS),
    }
)

_sizes: dict[int, tuple[int, "ref[Map[str, State]]"]] = {}
"""The sizes of the states in use, by identity. To measure a large one takes a long time."""


class Done(NamedTuple):
    """The *state* after a command, its *result*, and those of its commands that were *applied*."""

    state: State
    result: Result
    applied: tuple[Command, ...]


def apply_within(quota_mib: int, machine: StateMachine, state: State, command: Command) -> Done:
    """
    Apply *command*, unless that makes *state* grow beyond *quota_mib*; 0 means no limit.

    A transaction is refused as a whole. Each command of a pipeline is refused or applied by itself.
    """
    size = size_of(state)
    size_max = max(size, quota_mib * MIB)
    # A transaction of short commands must not build gigabytes, only to be refused then.
    if not quota_mib or padding_of(command) <= max(size_max - size, COMMAND_BYTES_MAX):
        after, result = apply_safely(machine, state, command)
        if after is state:
            return Done(state, result, ())
        if _size_after(machine, state, after, command) <= size_max or not quota_mib:
            return Done(after, result, (command,))
    steps = machine.steps(command)
    if steps == (command,):
        return Done(state, _over_quota(quota_mib), ())
    results: list[Result] = []
    applied: list[Command] = []
    for step in steps:
        state, result, done = apply_within(quota_mib, machine, state, step)
        results.append(result)
        applied += done
    return Done(state, tuple(results), tuple(applied))


def size_of(state: State) -> int:
    """
    Return the bytes that *state* counts: its texts in UTF-8, and an overhead for each entry.

    >>> size_of(Map({"key": "é"}))
    133
    """
    if not isinstance(state, Map):
        return _size_of_item(state)
    known = _sizes.get(id(state))
    return _remember(state, _size_of_entries(state.items())) if known is None else known[0]


def padding_of(command: Command) -> int:
    """Return the most bytes that *command* can add to a state beyond those that it carries."""
    if "SETRANGE" not in command and "INCRBYFLOAT" not in command:
        return 0
    return sum(map(_padding_of_one, pipelines.commands_of(command)))


def may_grow(machine: StateMachine, command: Command) -> bool:
    """Tell whether *command* may make the state of the built-in *machine* larger."""
    commands = pipelines.commands_of(command)
    return not all(one[0] in _NEVER_GROWING or machine.is_read(one) for one in commands)


def _padding_of_one(command: Command) -> int:
    match command:
        case ("SETRANGE", _, offset, *_):
            return min(max(0, integer(offset) or 0), COMMAND_BYTES_MAX)
        case _:
            return FLOAT_CHARACTERS_MAX if command[0] == "INCRBYFLOAT" else 0


def _size_after(machine: StateMachine, before: State, after: State, command: Command) -> int:
    """Return the size of the state *after* *command*; of a keyed one, measure only what changed."""
    is_keyed = machine.is_keyed and isinstance(before, Map) and isinstance(after, Map)
    keys = machine.keys_of_all((command,)) if is_keyed else None
    if keys is None:
        return size_of(after)
    new = _size_of_entries([(key, after[key]) for key in keys if key in after])
    old = _size_of_entries([(key, before[key]) for key in keys if key in before])
    return _remember(after, size_of(before) + new - old)


def _remember(state: Map[str, State], size: int) -> int:
    identity, forget = id(state), _sizes.pop
    _sizes[identity] = size, ref(state, lambda _: forget(identity, None))
    return size


def _size_of_entries(entries: Iterable[tuple[str, State]]) -> int:
    size = 0
    for key, item in entries:
        if type(item) is str and item.isascii() and key.isascii():
            size += ENTRY_BYTES + len(key) + len(item)
        else:
            size += ENTRY_BYTES + _size_of_item(key) + _size_of_item(item)
    return size


def _size_of_item(item: State) -> int:
    match item:
        case str():
            return len(item) if item.isascii() else len(item.encode(errors="surrogatepass"))
        case (str(text), int()) | (str(text), int(), int()):
            # An expiry counts for nothing, so that keys can get one when the state is full.
            return _size_of_item(text)
        case tuple():
            return ITEM_BYTES * len(item) + sum(map(_size_of_item, item))
        case Map():
            return _size_of_entries(item.items())
        case _:
            return 0


def is_over_quota(result: object) -> bool:
    """Tell whether *result* says that the quota refused its command."""
    return isinstance(result, Failure) and result.text.startswith(_OVER_QUOTA)


def _over_quota(quota_mib: int) -> Failure:
    return Failure(
        f"{_OVER_QUOTA} of {quota_mib} MiB, so nothing was changed: delete keys, or raise it with "
        "'multipaxos rules set quota_mib'"
    )
