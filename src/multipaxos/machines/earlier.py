"""
How the commands of earlier releases differ from today's.

A chain runs an earlier version until all its members are upgraded, and old links are replayed with
the version that they were applied with. Both must lead to exactly the state that they did then. So
if you change a command, keep its old declaration here.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import NoReturn

from multipaxos.machines import escapes, lifetimes, lines, listing, pipelines, strings
from multipaxos.machines.declarations import Commands, Table
from multipaxos.machines.expiry import MILLISECOND, TIED, TIME_MAX, Entries, Entry, Span, expiry_of
from multipaxos.machines.holds import survivors
from multipaxos.machines.keyspace import Coding, Keyspace, Spared
from multipaxos.machines.sizes import COMMAND_BYTES_MAX, bytes_in_message
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.syntax import NO_TIME_OF_DAY, NOW, SYNTAX, FailedError, Time, integer
from multipaxos.machines.walks import Steps

_TODAY = strings.COMMANDS | lifetimes.COMMANDS | listing.COMMANDS | lines.COMMANDS


def _table(names: str, source: Commands) -> Table:
    return Table({name: source[name] for name in names.split()})


def _coding(bytes_of: Callable[[str], bytes], value_of: Callable[[bytes], str]) -> Coding:
    def length_of(text: str) -> int:
        return len(text if text.isascii() else bytes_of(text))

    return Coding(bytes_of, value_of, str, length_of, bytes_in_message)


_IN_FIRST = "SET GET CAS DEL EXISTS INCR INCRBY APPEND MSET MGET KEYS SCAN DBSIZE"
_IN_SECOND = f"""{_IN_FIRST} UNLINK TOUCH SETNX GETSET GETDEL DECR DECRBY INCRBYFLOAT STRLEN
    GETRANGE SETRANGE MSETNX RENAME TYPE RANDOMKEY FLUSHDB FLUSHALL MEMORY SETEX PSETEX GETEX
    EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST TTL PTTL EXPIRETIME PEXPIRETIME EXPIRED"""

# ---------------------------------------------------------------------------------------- version 3

ESCAPED = _coding(escapes.bytes_of, escapes.text_of)
"""Binary values were escaped, as keys still are."""

THIRD = _table(f"{_IN_SECOND} FINGERPRINT GETPREFIX LOCK UNLOCK TIE", _TODAY)
THIRD["UNLOCK"] = replace(THIRD["UNLOCK"], is_exempt=False)
for _name in ("SET", "GETEX", "EXPIREAT"):
    _kind = THIRD[_name].syntax.kinds["unix-seconds"]._replace(may_overflow=True)  # type: ignore[union-attr]
    THIRD[_name] = replace(THIRD[_name], kinds={"unix-seconds": _kind})
for _name in ("EXPIREAT", "PEXPIREAT"):
    THIRD[_name] = replace(THIRD[_name], function=partial(THIRD[_name].function, by_moment=False))


def _now_in_range(word: str) -> Span:
    """Convert milliseconds, but check their range as if they were seconds."""
    return Span(Time(1000 * MILLISECOND).span(word, "EXPIRETIME", None).microseconds // MILLISECOND)


THIRD["EXPIRETIME"] = replace(THIRD["EXPIRETIME"], kinds={"now": _now_in_range})


@THIRD.writes(_TODAY["SETRANGE"].usage, kinds=_TODAY["SETRANGE"].kinds)
def _set_range(keys: Keyspace, key: str, offset: int, value: str, *bound: str) -> Result:
    """Remove an expired key, even if there is nothing to write."""
    if not value and keys.get(key) is None:
        keys.delete(key)
    result: Result = _TODAY["SETRANGE"].function(keys, key, offset, value, *bound)
    return result


@THIRD.reads("RANDOMKEY [draw]")
def _any_key(keys: Keyspace, draw: int = 0) -> Steps[Result]:
    """Pick among the expired keys too, and find none if it is one of them."""
    time, keys.time = keys.time, 0
    key: str | None = yield from _TODAY["RANDOMKEY"].function(keys, draw)
    keys.time = time
    return None if key is None or keys.get(key) is None else key


@THIRD.writes("TIE key anchorkey value")
def _tie(keys: Keyspace, key: str, anchor: str, value: str) -> Result:
    """Accept an anchor that has expired, if it is not removed yet."""
    if key == anchor or expiry_of(keys.entry(anchor))[:1] in ((), (TIED,)):
        return 0
    if keys.holds(key, value):
        keys.expire(key, (TIED, anchor))
    return int(keys.holds(key, value))


def _clear(spared: Spared, keys: Keyspace, mode: str = "SYNC") -> Result:
    """Check the option only now, so that a wrong one does not spoil a transaction."""
    if mode.upper() not in ("ASYNC", "SYNC"):
        raise FailedError(SYNTAX)
    keys.clear(spared)
    return True


def _without_expiring_locks(time: int, entries: Entries) -> Iterator[tuple[str, Entry]]:
    left = survivors(time, entries)
    return ((key, one) for key, one in left if type(one) is str or one is not entries[key])


_FLUSHING = ("FLUSHDB [mode]", "FLUSHALL [mode]")
THIRD.writes(*_FLUSHING)(partial(_clear, _without_expiring_locks))


def exceeds_by_padding(command: Command, room: float) -> bool:
    """Tell whether the quota refused *command* by a guess that it needs more than *room*."""
    padding = 0
    for one in pipelines.commands_of(command) if command[0] in pipelines.NAMES else ():
        if one[0] == "SETRANGE" and len(one) > len(("SETRANGE", "key")):
            padding += min(max(0, integer(one[2]) or 0), COMMAND_BYTES_MAX)
        elif one[0] == "INCRBYFLOAT":
            padding += strings.FLOAT_CHARACTERS_MAX
    return padding > max(COMMAND_BYTES_MAX, room)


# The second release had no Lua, and knew the three scripts of redis-py's lock by their digests.
_RELEASE = "c3f8721cbb97f72bc19e972846bd7aaf91901658"
_EXTEND = "f335028e570b0f7f958d558097d9857b8dd9b09b"
_REACQUIRE = "86adac77e1e4eac7090cbbe12386ad98a2b4124c"


def _check_script(command: Command) -> None:
    _, digest, count, _, *arguments = command
    needed = {_RELEASE: 1, _REACQUIRE: 2, _EXTEND: 3}.get(digest.lower())
    if needed is None:
        raise FailedError("NOSCRIPT No matching script. Please use EVAL.")
    span = integer(arguments[1]) if arguments[1:] else 0
    if (
        (count, len(arguments)) != ("1", needed)
        or span is None
        or abs(span) * MILLISECOND > TIME_MAX
    ):
        raise FailedError(SYNTAX)


@THIRD.writes("EVALSHA digest numkeys key [argument ...]", check=_check_script)
def _evaluate(keys: Keyspace, digest: str, _: str, key: str, token: str, *numbers: str) -> Result:
    expiry = keys.expiry(key)
    if not keys.holds(key, token) or (digest.lower() == _EXTEND and not expiry):
        return 0
    if not numbers:
        return int(keys.delete(key))
    end = (expiry[0] if expiry and numbers[1:] == ("0",) else keys.time) + int(
        numbers[0]
    ) * MILLISECOND
    if end > keys.time:
        keys.expire(key, (end,))
    return 1


# ---------------------------------------------------------------------------------------- version 2


def _refuse_moment(_: str) -> NoReturn:
    raise FailedError(NO_TIME_OF_DAY)


_NO_MOMENTS = dict.fromkeys(("unix-seconds", "unix-milliseconds"), _refuse_moment)

SECOND = Table(
    {
        name: replace(one, kinds={**one.kinds, **_NO_MOMENTS}) if one.syntax.takes_moment else one
        for name, one in _table(f"{_IN_SECOND} EVALSHA", THIRD).items()
    }
)
SECOND.writes(*_FLUSHING)(partial(_clear, lambda *_: ()))

OF_SUBCLASSES = THIRD | SECOND
"""What a user's subclass had in the third release."""


def with_durations(command: Command) -> Command:
    """
    Return *command*, or each of a pipeline, with a duration in place of an absolute time.

    >>> with_durations(("SET", "key", "value", "EXAT", "9", "NOW", "7000"))
    ('SET', 'key', 'value', 'PX', '2000')
    """
    if command[0] in pipelines.NAMES and NOW in command:
        return pipelines.each_in(command, with_durations)
    declared = _TODAY.get(command[0])
    if declared is None or declared.syntax.undated(command)[1] is None:
        return command
    try:
        (span,) = (one for one in declared.syntax.parse(command) if isinstance(one, Span))
    except FailedError:
        return command
    milliseconds, words = span.microseconds // MILLISECOND, command[:-2]
    if command[0] in ("EXPIREAT", "PEXPIREAT"):
        return ("PEXPIRE", words[1], str(max(-1, milliseconds)), *words[3:])
    place = max(at for at, word in enumerate(words) if word.upper() in ("EXAT", "PXAT"))
    return (*words[:place], "PX", str(max(1, milliseconds)), *words[place + 2 :])


# ---------------------------------------------------------------------------------------- version 1

VERBATIM = _coding(str.encode, bytes.decode)
"""Values were texts."""

FIRST = _table(_IN_FIRST, _TODAY)
FIRST["SET"] = replace(FIRST["SET"], usage="SET key value [NX | XX] [GET]")


def without_bounds(command: Command) -> Command:
    """
    Return *command*, or each of a pipeline, without the size limit of APPEND.

    Servers of the first release would refuse the longer form while ours apply it.
    """
    if command[0] in (pipelines.PIPELINE, pipelines.READS):
        return pipelines.each_in(command, without_bounds)
    return command[:3] if command[0] == "APPEND" else command
