"""
Absolute expiry times, as in ``SET key value EXAT time`` or ``PEXPIREAT key time``.

The chain has no time of day. So the server that receives such a command appends its own, as
``NOW milliseconds``, and the key lives for the difference. The entry also keeps the *moment* that
the client gave, so that PEXPIRETIME returns exactly that.
"""

from multipaxos.machines.expiry import (
    EXPIRY_COMMANDS,
    MILLISECOND,
    MOMENTS,
    SECOND,
    TIME_MAX,
    Entries,
)
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.strings import INTEGER_MAX, integer

NOW = "NOW"

_UNITS = {"EXPIREAT": SECOND, "PEXPIREAT": MILLISECOND}
_FIRST_OPTION = {"SET": 3, "GETEX": 2}


def dated(command: Command, wall_milliseconds: int) -> Command:
    """
    Return *command* with the time of day, if it needs that.

    >>> dated(("EXPIREAT", "key", "9"), 7000)
    ('EXPIREAT', 'key', '9', 'NOW', '7000')
    """
    if command[0] in ("EXPIRETIME", "PEXPIRETIME") and len(command) == len(("name", "key")):
        return (*command, str(wall_milliseconds))
    return command if _find_moment(command) is None else (*command, NOW, str(wall_milliseconds))


def is_dated(command: Command) -> bool:
    """Tell whether *command* has an absolute time, and ends with the time of day."""
    return (
        command[-2:-1] == (NOW,)
        and integer(command[-1]) is not None
        and _find_moment(command[:-2]) is not None
    )


def with_duration(command: Command) -> Command:
    """
    Return *command* with a duration in place of an absolute time, as version 2 takes it.

    >>> with_duration(("SET", "key", "value", "EXAT", "9", "NOW", "7000"))
    ('SET', 'key', 'value', 'PX', '2000')
    """
    if not is_dated(command):
        return command
    words, place, moment, now = _parts_of(command)
    span = min(moment - now, TIME_MAX // MILLISECOND)
    if command[0] in _UNITS:
        return ("PEXPIRE", words[1], str(max(-1, span)), *words[place + 1 :])
    return (*words[: place - 1], "PX", str(max(1, span)), *words[place + 1 :])


def apply_dated(time: int, entries: Entries, command: Command) -> tuple[Entries, Result]:
    """Apply a dated *command* at the chain's *time*. A moment in the past deletes the key."""
    name, key, *words = with_duration(command)
    after, result = EXPIRY_COMMANDS[name].apply(time, entries, (key, *words))
    entry = after.get(key)
    if entry is None or entry is entries.get(key):
        return after, result
    _, _, moment, now = _parts_of(command)
    return after.delete(key) if moment <= now else after.set(key, (*entry, moment)), result


def _parts_of(command: Command) -> tuple[Command, int, int, int]:
    """Return a dated command's own words, the place of its moment, that moment, and its NOW."""
    found = _find_moment(command[:-2])
    assert found is not None, "a dated command has a moment"
    return command[:-2], *found, int(command[-1])


def _find_moment(command: Command) -> tuple[int, int] | None:
    """Return the place of the absolute time in *command*, and that time in milliseconds."""
    match command:
        case (name, _, word, *_) if name in _UNITS and integer(word) is not None:
            return 2, _milliseconds(word, _UNITS[name])
        case (name, *_) if name in _FIRST_OPTION:
            for place in range(_FIRST_OPTION[name] + 1, len(command)):
                unit = MOMENTS.get(command[place - 1].upper())
                if unit is not None and (integer(command[place]) or 0) > 0:
                    return place, _milliseconds(command[place], unit)
    return None


def _milliseconds(word: str, unit: int) -> int:
    return min(int(word) * unit // MILLISECOND, INTEGER_MAX)
