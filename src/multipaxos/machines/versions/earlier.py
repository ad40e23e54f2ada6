"""
The versions of the built-in state machines, each defined by how it differs from the next version.

A cluster runs an earlier version until all its servers are upgraded. Old entries of the log are
also replayed with the version that first applied them. In both cases, this code must produce
exactly the same state as the old release did. So if you change a command, keep its old declaration
here.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import repeat
from typing import NamedTuple, NoReturn

from multipaxos.machines import pipelines
from multipaxos.machines.commands import table
from multipaxos.machines.commands.numbers import FLOAT_CHARACTERS_MAX
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.syntax import (
    CAPITALS,
    KEY_CHARACTERS_MAX,
    NO_TIME_OF_DAY,
    NOW,
    SYNTAX,
    Syntax,
    Time,
    capitals,
    database_number,
    integer,
    short,
)
from multipaxos.machines.keyspace.additions import without_limit
from multipaxos.machines.keyspace.codings import (
    ALLOWANCES,
    BY_CHARACTER,
    BY_UNICODE,
    ESCAPED,
    FLUSHES_VALKEYS,
    FREE_COPIES,
    STRINGS_ONLY,
    TODAY,
    VERBATIM,
    Coding,
)
from multipaxos.machines.keyspace.entries import (
    MILLISECOND,
    TIED,
    Entries,
    Entry,
    Span,
    expiry_of,
)
from multipaxos.machines.keyspace.keyspace import Keyspace, Spared
from multipaxos.machines.keyspace.revocation import survivors
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.state_machine import Command, FailedError, Result
from multipaxos.machines.texts.patterns import PATTERN_CHARACTERS_MAX
from multipaxos.machines.texts.sizes import COMMAND_BYTES_MAX, LIMIT


class Version(NamedTuple):
    """One version of the built-in state machines."""

    commands: Table
    """The declarations of its commands, by name."""
    coding: Coding
    """How it stores bytes as text, and which limits it has."""


_TODAY = table.COMMANDS
VERSIONS = [Version(_TODAY, TODAY)]
"""All versions, the oldest first."""


def _before(names: str, coding: Coding) -> Table:
    """
    Add a version that is older than all versions defined so far, and return its table of commands.

    The table has the commands in *names*, declared as in the next newer version. The caller may
    then replace some of these declarations.
    """
    later = VERSIONS[0].commands
    VERSIONS.insert(0, Version(Table({name: later[name] for name in names.split()}), coding))
    return VERSIONS[0].commands


_IN_FIRST = "SET GET CAS DEL EXISTS INCR INCRBY APPEND MSET MGET KEYS SCAN DBSIZE"
_IN_SECOND = f"""{_IN_FIRST} UNLINK TOUCH SETNX GETSET GETDEL DECR DECRBY INCRBYFLOAT STRLEN
    GETRANGE SETRANGE MSETNX RENAME TYPE RANDOMKEY FLUSHDB FLUSHALL MEMORY SETEX PSETEX GETEX
    EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST TTL PTTL EXPIRETIME PEXPIRETIME EXPIRED EVALSHA"""
_IN_THIRD = f"{_IN_SECOND} FINGERPRINT GETPREFIX LOCK UNLOCK TIE"
_IN_FOURTH = f"{_IN_THIRD} COPY STAMP GETSTAMP ACQUIRE RELEASE CLAIM"
_IN_FIFTH = _IN_FOURTH
_IN_SIXTH = f"""{_IN_FIFTH} LPUSH LPUSHX LPOP RPUSH RPUSHX RPOP LMPOP LMOVE RPOPLPUSH LLEN LRANGE
    LINDEX LSET LTRIM LINSERT LREM LPOS HSET HMSET HSETNX HGET HMGET HEXISTS HSTRLEN HDEL HINCRBY
    HINCRBYFLOAT HLEN HGETALL HKEYS HVALS HRANDFIELD HSCAN SADD SREM SISMEMBER SMISMEMBER SCARD
    SMEMBERS SRANDMEMBER SPOP SSCAN SMOVE SUNION SUNIONSTORE SINTER SINTERSTORE SDIFF SDIFFSTORE
    SINTERCARD ZADD ZINCRBY ZREM ZMSCORE ZSCORE ZRANK ZREVRANK ZCARD ZPOPMIN ZPOPMAX ZMPOP
    ZRANDMEMBER ZSCAN ZUNION ZUNIONSTORE ZINTER ZINTERSTORE ZDIFF ZDIFFSTORE ZINTERCARD ZRANGE
    ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREVRANGEBYLEX ZRANGESTORE ZCOUNT ZLEXCOUNT
    ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREMRANGEBYLEX BLPOP BRPOP BZPOPMIN BZPOPMAX BLMOVE BRPOPLPUSH
    BLMPOP BZMPOP PUBLISH"""
_IN_SEVENTH = f"""{_IN_SIXTH} RENAMENX MOVE MPTTL MFILL SPUBLISH XADD XTRIM XDEL XSETID XLEN XRANGE
    XREVRANGE XREAD XGROUP XREADGROUP XACK XCLAIM XAUTOCLAIM XPENDING XINFO SORT SORT_RO BITFIELD
    BITFIELD_RO"""
_IN_EIGHTH = f"""{_IN_SEVENTH} PRESENT GETBIT SETBIT BITCOUNT BITPOS BITOP PFADD PFCOUNT PFMERGE
    GEOADD GEOPOS GEOHASH GEODIST GEOSEARCH GEOSEARCHSTORE GEORADIUS GEORADIUS_RO GEORADIUSBYMEMBER
    GEORADIUSBYMEMBER_RO OBJECT"""

# To begin a new version, add a call of _before() here for the version that was the newest so far.

# --------------------------------------------------------------------------------------- version 10

TENTH = _before(_IN_EIGHTH, TODAY)

# ---------------------------------------------------------------------------------------- version 9

NINTH = _before(_IN_EIGHTH, FLUSHES_VALKEYS)

# ---------------------------------------------------------------------------------------- version 8

EIGHTH = _before(_IN_EIGHTH, ALLOWANCES)
EIGHTH["BITFIELD_RO"] = replace(
    EIGHTH["BITFIELD_RO"], usage="BITFIELD_RO key [GET encoding position]"
)

# ---------------------------------------------------------------------------------------- version 7

SEVENTH = _before(_IN_SEVENTH, BY_UNICODE)
for _name in ("XREADGROUP", "XTRIM"):
    # In a usage line, angle brackets let a required clause stand anywhere among the options. In
    # version 7, the clause had to come before the options, so remove the brackets.
    _usage = SEVENTH[_name].usage.replace("<", "").replace(">", "")
    SEVENTH[_name] = replace(SEVENTH[_name], usage=_usage)


def _check_memory(command: Command) -> None:
    """Check only the subcommand of MEMORY, because version 7 ignored its options."""
    if command[1].upper() != "USAGE":
        raise FailedError(f"ERR unknown subcommand '{command[1]}'.")


SEVENTH["MEMORY"] = replace(SEVENTH["MEMORY"], kinds={}, check=_check_memory)

# Version 7 compared keywords with str.upper(), which also accepts some words that are not ASCII,
# such as one with a dotless i.
SEVENTH |= {
    name: replace(one, kinds={**one.kinds, CAPITALS: str.upper})
    for name, one in SEVENTH.items()
    if one.syntax.options or "|" in one.usage or one.parser is not Syntax
}

# ---------------------------------------------------------------------------------------- version 6

SIXTH = _before(_IN_SIXTH, FREE_COPIES)
_ONLY_ZERO = {"database": partial(database_number, databases=range(1))}
SIXTH["COPY"] = replace(SIXTH["COPY"], kinds=_ONLY_ZERO)

# ---------------------------------------------------------------------------------------- version 5

FIFTH = _before(_IN_FIFTH, STRINGS_ONLY)

# ---------------------------------------------------------------------------------------- version 4

FOURTH = _before(_IN_FOURTH, BY_CHARACTER)


def without_limits(command: Command) -> Command:
    """
    Return *command* without the size limit for values that a server may have appended to it.

    If *command* is a pipeline, remove the limit from each command in it.
    """
    if command[0] in pipelines.NAMES and any(map(str.startswith, command, repeat(LIMIT))):
        return pipelines.each_in(command, lambda one: without_limit(one)[0])
    return without_limit(command)[0]


# ---------------------------------------------------------------------------------------- version 3

THIRD = _before(_IN_THIRD, ESCAPED)
THIRD["UNLOCK"] = replace(THIRD["UNLOCK"], is_exempt=False)
for _name in ("SET", "GETEX", "EXPIREAT"):
    _kind = THIRD[_name].syntax.kinds["unix-seconds"]._replace(may_overflow=True)  # type: ignore[union-attr]
    THIRD[_name] = replace(THIRD[_name], kinds={**THIRD[_name].kinds, "unix-seconds": _kind})
for _name in ("EXPIREAT", "PEXPIREAT"):
    THIRD[_name] = replace(THIRD[_name], function=partial(THIRD[_name].function, by_moment=False))


def _now_in_range(word: str) -> Span:
    """
    Parse *word* as the current Unix time in milliseconds.

    The number must be small enough to be valid as a count of seconds too, because EXPIRETIME
    checked it that way up to version 3.
    """
    return Span(Time(1000 * MILLISECOND).span(word, "EXPIRETIME", None).microseconds // MILLISECOND)


THIRD["EXPIRETIME"] = replace(THIRD["EXPIRETIME"], kinds={"now": _now_in_range})


@THIRD.writes(_TODAY["SETRANGE"].usage, kinds=_TODAY["SETRANGE"].kinds)
def _set_range(keys: Keyspace, key: str, offset: int, value: str, *bound: str) -> Result:
    """Run SETRANGE as version 3 did: an empty *value* still removes an expired key."""
    if not value and keys.get(key) is None:
        keys.delete(key)
    result: Result = _TODAY["SETRANGE"].function(keys, key, offset, value, *bound)
    return result


@THIRD.reads("RANDOMKEY [draw]")
def _any_key(keys: Keyspace, draw: int = 0) -> Steps[Result]:
    """Run RANDOMKEY as version 3 did: it may pick an expired key, and then returns None."""
    time, keys.time = keys.time, 0
    key: str | None = yield from _TODAY["RANDOMKEY"].function(keys, draw)
    keys.time = time
    return None if key is None or keys.get(key) is None else key


@THIRD.writes("TIE key anchorkey value")
def _tie(keys: Keyspace, key: str, anchor: str, value: str) -> Result:
    """
    Run TIE, which makes *key* expire together with the key *anchor*, as version 3 did.

    That version accepted an *anchor* that had already expired.
    """
    if key == anchor or expiry_of(keys.entry(anchor))[:1] in ((), (TIED,)):
        return 0
    if keys.holds(key, value):
        keys.expire(key, (TIED, anchor))
    return int(keys.holds(key, value))


def _clear(spared: Spared, keys: Keyspace, mode: str = "SYNC") -> Result:
    """
    Run FLUSHDB as versions 2 and 3 did, keeping the keys that the function *spared* returns.

    Those versions checked *mode* when the command ran, not when it was queued. So it is checked
    here, where an invalid *mode* fails only this command and does not abort a whole transaction.
    """
    if mode.upper() not in ("ASYNC", "SYNC"):
        raise FailedError(SYNTAX)
    keys.clear(spared)
    return True


def _without_expiring_locks(
    time: int, entries: Entries, notable: Entries, coding: Coding
) -> Iterator[tuple[str, Entry]]:
    left = survivors(time, entries, notable, coding)
    return ((key, one) for key, one in left if type(one) is str or one is not entries[key])


_FLUSHING = ("FLUSHDB [mode]", "FLUSHALL [mode]")
THIRD.writes(*_FLUSHING)(partial(_clear, _without_expiring_locks))


def exceeds_by_padding(command: Command, free_bytes: float) -> bool:
    """
    Tell whether old versions refused the pipeline *command* without running it.

    They estimated how many bytes its SETRANGE and INCRBYFLOAT commands might add. They refused the
    pipeline if that estimate exceeded both *free_bytes* and COMMAND_BYTES_MAX.
    """
    names = pipelines.names_in(command)
    may_pad, padding = "SETRANGE" in names or "INCRBYFLOAT" in names, 0
    for one in pipelines.commands_of(command) if may_pad and command[0] in pipelines.NAMES else ():
        if one[0] == "SETRANGE" and len(one) > len(("SETRANGE", "key")):
            padding += min(max(0, integer(one[2]) or 0), COMMAND_BYTES_MAX)
        elif one[0] == "INCRBYFLOAT":
            padding += FLOAT_CHARACTERS_MAX
    return padding > max(COMMAND_BYTES_MAX, free_bytes)


# ---------------------------------------------------------------------------------------- version 2


def _refuse_moment(_: str) -> NoReturn:
    raise FailedError(NO_TIME_OF_DAY)


_NO_MOMENTS = dict.fromkeys(("unix-seconds", "unix-milliseconds"), _refuse_moment)

SECOND = _before(_IN_SECOND, ESCAPED)
SECOND |= {
    name: replace(one, kinds={**one.kinds, **_NO_MOMENTS})
    for name, one in SECOND.items()
    if one.syntax.takes_moment
}
SECOND.writes(*_FLUSHING)(partial(_clear, lambda *_: ()))


def with_durations(command: Command) -> Command:
    """
    Replace an absolute expiry time in *command* by a duration, and return the new command.

    Version 2 understands only durations. If *command* is a pipeline, convert each command in it.

    >>> with_durations(("SET", "key", "value", "EXAT", "9", "NOW", "7000"))
    ('SET', 'key', 'value', 'PX', '2000')
    """
    if command[0] in pipelines.NAMES and NOW in command:
        return pipelines.each_in(command, with_durations)
    declared = _TODAY[command[0]] if command[0] in SECOND else None
    if declared is None or declared.syntax.undated(command)[1] is None:
        return command
    try:
        (span,) = (one for one in declared.syntax.parse(command) if isinstance(one, Span))
    except FailedError:
        return command
    milliseconds, words = span.microseconds // MILLISECOND, command[:-2]
    if command[0] in ("EXPIREAT", "PEXPIREAT"):
        return ("PEXPIRE", words[1], str(max(-1, milliseconds)), *words[3:])
    place = max(at for at, word in enumerate(words) if capitals(word) in ("EXAT", "PXAT"))
    return (*words[:place], "PX", str(max(1, milliseconds)), *words[place + 2 :])


# ---------------------------------------------------------------------------------------- version 1

FIRST = _before(_IN_FIRST, VERBATIM)
FIRST["SET"] = replace(FIRST["SET"], usage="SET key value [NX | XX] [GET]")


def bounds_in(command: Command) -> set[str]:
    """Return the size limits that the APPENDs in *command* carry as an extra argument."""
    each = pipelines.commands_of(command)
    return {bound for one in each if one[0] == "APPEND" for bound in one[3:]}


def without_bounds(command: Command) -> Command:
    """
    Return *command* without the size limit that a server adds to APPEND as an extra argument.

    Servers of the first release would refuse an APPEND with that argument, while newer servers
    would apply it. If *command* is a pipeline, convert each command in it.
    """
    if command[0] in (pipelines.PIPELINE, pipelines.READS):
        return pipelines.each_in(command, without_bounds)
    return command[:3] if command[0] == "APPEND" else command


# --------------------------------------------------------------------------------- several versions

_AS_PACKED = {
    "key": short("key", KEY_CHARACTERS_MAX),
    "pattern": short("pattern", PATTERN_CHARACTERS_MAX),
}
"""
The functions with which versions 1 to 4 check the length of a key or pattern.

If the key or pattern is in base64, they measure it without decoding it first.
"""
for _table in (FIRST, SECOND, THIRD, FOURTH):
    _table |= {name: replace(one, kinds=_AS_PACKED | {**one.kinds}) for name, one in _table.items()}

OF_SUBCLASSES = THIRD | SECOND
"""
The commands for a user's subclass of a built-in state machine. They behave as they did in this
package's third release.
"""
NEWEST_VERSION = len(VERSIONS)
