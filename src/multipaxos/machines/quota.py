"""
The quota: a rule of the chain that limits the size of its state.

All servers measure the state alike, so they refuse the same writes. A write that does not make the
state larger is never refused, so a state above its quota stays whole, and can be trimmed.
"""

from itertools import starmap
from weakref import ref

from immutables import Map

from multipaxos.machines import pipelines
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.dictionary import KEY_CHARACTERS_MAX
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

_SET_WORDS = 3
_EXPIRING_PARTS = 2
_OVER_QUOTA = "OOM the state would exceed its quota"
_NEVER_GROWING = frozenset(
    {
        *("DEL", "UNLINK", "GETDEL", "FLUSHDB", "FLUSHALL", "GETEX", "PERSIST", "EVALSHA"),
        *("EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", EXPIRED, MULTIPAXOS),
    }
)

_sizes: dict[int, tuple[int, "ref[Map[str, State]]"]] = {}
"""The sizes of the states in use, by identity. To measure a large one takes a long time."""


def apply_within(
    quota_mib: int, machine: StateMachine, state: State, command: Command
) -> tuple[State, Result, tuple[Command, ...]]:
    """
    Apply *command*, unless that makes *state* grow beyond *quota_mib*; 0 means no limit.

    Return the state after it, its result, and those of its commands that were applied. A
    transaction is refused as a whole. Each command of a pipeline is refused or applied by itself.
    """
    size = size_of(state)
    size_max = max(size, quota_mib * MIB)
    if machine.is_built_in and (stored := _apply_sets(state, size, size_max, command)):
        return stored
    # A transaction of short commands must not build gigabytes, only to be refused then.
    padding = padding_of(command)
    if padding <= COMMAND_BYTES_MAX or size + padding <= size_max or not quota_mib:
        after, result = apply_safely(machine, state, command)
        if after is state:
            return state, result, ()
        if _size_after(machine, command, state, size, after) <= size_max or not quota_mib:
            return after, result, (command,)
    steps = machine.steps(command)
    if steps == (command,):
        return state, _over_quota(quota_mib), ()
    results: list[Result] = []
    applied: list[Command] = []
    for step in steps:
        state, result, done = apply_within(quota_mib, machine, state, step)
        results.append(result)
        applied += done
    return state, tuple(results), tuple(applied)


def _apply_sets(
    state: State, size: int, size_max: int, command: Command
) -> tuple[State, Result, tuple[Command, ...]] | None:
    """
    Apply and measure the most common write in one pass: a plain SET, or a pipeline of them.

    Return None for any other *command*, and if *state* would grow from *size* beyond *size_max*.
    """
    is_pipeline = command[0] == pipelines.PIPELINE
    commands = pipelines.commands_of(command) if is_pipeline else (command,)
    if type(state) is not Map or not commands or commands[0][0] != "SET":
        return None
    entries = state.mutate()
    for one in commands:
        if len(one) != _SET_WORDS:
            return None
        name, key, text = one
        if name != "SET" or not 0 < len(key) <= KEY_CHARACTERS_MAX:
            return None
        old = entries.get(key)
        entries[key] = text
        if type(old) is str and old.isascii() and text.isascii():
            size += len(text) - len(old)
        else:
            size += _size_of_entry(key, text) - (0 if old is None else _size_of_entry(key, old))
    if size > size_max:
        return None
    after = entries.finish()
    _remember(after, size)
    return after, (True,) * len(commands) if is_pipeline else True, (command,)


def size_of(state: State) -> int:
    """
    Return the bytes that *state* counts: its texts in UTF-8, and an overhead for each entry.

    >>> size_of(Map({"key": "é"}))
    133
    """
    known = _sizes.get(id(state))
    if known is not None:
        return known[0]
    size = _size_of_item(state)
    return _remember(state, size) if isinstance(state, Map) else size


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


def _size_after(
    machine: StateMachine, command: Command, before: State, size: int, after: State
) -> int:
    """Return the size *after* *command*, given the *size* *before*; measure only what changed."""
    is_keyed = machine.is_keyed and type(before) is type(after) is Map
    keys = machine.keys_of_all((command,)) if is_keyed else None
    if keys is None:
        return size_of(after)
    for key in keys:
        old, new = before.get(key), after.get(key)
        if type(old) is type(new) is str and old.isascii() and new.isascii():
            size += len(new) - len(old)
        else:
            size += _size_of_entry(key, new) if key in after else 0
            size -= _size_of_entry(key, old) if key in before else 0
    return _remember(after, size)


def _remember(state: Map[str, State], size: int) -> int:
    identity, forget = id(state), _sizes.pop
    _sizes[identity] = size, ref(state, lambda _: forget(identity, None))
    return size


def _size_of_entry(key: str, item: State) -> int:
    is_expiring = type(item) is tuple and len(item) == _EXPIRING_PARTS and type(item[1]) is int
    text = item[0] if is_expiring else item
    if type(text) is str and text.isascii() and key.isascii():
        return ENTRY_BYTES + len(key) + len(text)
    return ENTRY_BYTES + _size_of_item(key) + _size_of_item(item)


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
            return sum(starmap(_size_of_entry, item.items()))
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
