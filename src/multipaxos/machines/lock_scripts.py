"""
EVALSHA as a command of the chain, which links of the second release contain.

That release had no Lua, and knew the three scripts of redis-py's lock by their digests. Each acts
only if the key still holds the caller's token. Scripts now run outside the state machine.
"""

from collections.abc import Callable, Mapping
from typing import TypeAlias

from multipaxos.machines.expiry import (
    MILLISECOND,
    TIME_MAX,
    Entries,
    ExpiryCommand,
    end_of,
    text_at,
)
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.strings import SYNTAX, integer
from multipaxos.machines.usage import form_of

_Script: TypeAlias = Callable[[int, Entries, str, tuple[str, ...]], tuple[Entries, Result]]


def _release(time: int, entries: Entries, key: str, _: tuple[str, ...]) -> tuple[Entries, Result]:
    del time
    return entries.delete(key), 1


def _extend(
    time: int, entries: Entries, key: str, arguments: tuple[str, ...]
) -> tuple[Entries, Result]:
    milliseconds, is_whole = arguments
    end = end_of(entries.get(key))
    if end is None:
        return entries, 0
    since = time if is_whole != "0" else end
    return _ending(entries, key, since + int(milliseconds) * MILLISECOND, time), 1


def _reacquire(
    time: int, entries: Entries, key: str, arguments: tuple[str, ...]
) -> tuple[Entries, Result]:
    (milliseconds,) = arguments
    return _ending(entries, key, time + int(milliseconds) * MILLISECOND, time), 1


def _ending(entries: Entries, key: str, end: int, time: int) -> Entries:
    text = text_at(time, entries.get(key))
    return entries if text is None or end <= time else entries.set(key, (text, end))


SCRIPTS: Mapping[str, tuple[_Script, int]] = {
    "c3f8721cbb97f72bc19e972846bd7aaf91901658": (_release, 0),
    "f335028e570b0f7f958d558097d9857b8dd9b09b": (_extend, 2),
    "86adac77e1e4eac7090cbbe12386ad98a2b4124c": (_reacquire, 1),
}
"""Each script by its digest, with how many numbers it takes after the token."""


def _evaluate(time: int, entries: Entries, arguments: Command) -> tuple[Entries, Result]:
    digest, _, key, token, *numbers = arguments
    if text_at(time, entries.get(key)) != token:
        return entries, 0
    script, _ = SCRIPTS[digest.lower()]
    return script(time, entries, key, tuple(numbers))


EVALSHA = ExpiryCommand(
    form_of(
        "EVALSHA digest numkeys key [argument ...]",
        returns="1, or 0 if not done",
        does="runs a script of redis-py's `lock()`, in old links",
    ),
    _evaluate,
)


def script_fault(command: Command) -> str | None:
    """Return what is wrong with the arguments of *command*, an EVALSHA."""
    _, digest, count, _, *arguments = command
    if digest.lower() not in SCRIPTS:
        return "NOSCRIPT No matching script. Please use EVAL."
    _, numbers = SCRIPTS[digest.lower()]
    # The argument of extend() after the duration is a flag.
    is_good = count == "1" and len(arguments) == 1 + numbers and all(map(_is_span, arguments[1:2]))
    return None if is_good else SYNTAX


def _is_span(text: str) -> bool:
    milliseconds = integer(text)
    return milliseconds is not None and abs(milliseconds) * MILLISECOND <= TIME_MAX
