"""
The versions of the built-in state machines, each defined by how it differs from the next version.

Old entries of the log are replayed with the version that first applied them, and must produce
exactly the same state as they did then. So if you change a command, keep its old declaration here.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import repeat
from typing import NamedTuple, NoReturn

from multipaxos.machines import pipelines
from multipaxos.machines.commands import table
from multipaxos.machines.commands.numbers import FLOAT_CHARACTERS_MAX
from multipaxos.machines.declaring.command_parser import (
    KEY_CHARACTERS_MAX,
    NO_TIME_OF_DAY,
    SYNTAX_ERROR,
    UPPERCASE_KEYWORD,
    CommandParser,
    ExpiryConverter,
    length_limited,
    parse_database,
    try_parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.entries import (
    ATTACHED,
    MILLISECOND,
    Entries,
    Entry,
    TimeToLive,
    expiry_of,
)
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.keyspace.injected_arguments import split_size_limit
from multipaxos.machines.keyspace.keyspace import Keyspace, PreservedEntries
from multipaxos.machines.keyspace.lock_revocation import flush_survivors
from multipaxos.machines.keyspace.version_features import CURRENT_FEATURES, VersionFeatures
from multipaxos.machines.state_machine import Command, CommandFailedError, Result
from multipaxos.machines.texts.patterns import PATTERN_CHARACTERS_MAX
from multipaxos.machines.texts.sizes import COMMAND_BYTES_MAX, SIZE_LIMIT_PREFIX
from multipaxos.machines.version_gates import NEWEST_VERSION
from multipaxos.machines.versions.features import (
    FEATURES_V1,
    FEATURES_V2_V3,
    FEATURES_V4,
    FEATURES_V5,
    FEATURES_V6,
    FEATURES_V7,
    FEATURES_V8,
    FEATURES_V9,
)


class MachineVersion(NamedTuple):
    """One version of the built-in state machines."""

    commands: DeclarationTable
    """The declarations of its commands, by name."""
    features: VersionFeatures
    """Its text conversions, limits and feature flags."""


_CURRENT_COMMANDS = table.COMMANDS
VERSIONS = [MachineVersion(_CURRENT_COMMANDS, CURRENT_FEATURES)]
"""All versions, the oldest first."""


def _add_older_version(command_names: str, features: VersionFeatures) -> DeclarationTable:
    """
    Add a version that is older than all versions defined so far, and return its table of commands.

    The table has the commands in *command_names*, declared as in the next newer version. The caller
    may then replace some of these declarations.
    """
    later = VERSIONS[0].commands
    commands = DeclarationTable({name: later[name] for name in command_names.split()})
    VERSIONS.insert(0, MachineVersion(commands, features))
    return commands


# The commands that Redis lacks, such as CAS, LOCK, STAMP and MFILL, are our extensions.
_NAMES_V1 = "SET GET CAS DEL EXISTS INCR INCRBY APPEND MSET MGET KEYS SCAN DBSIZE"
_NAMES_V2 = f"""{_NAMES_V1} UNLINK TOUCH SETNX GETSET GETDEL DECR DECRBY INCRBYFLOAT STRLEN
    GETRANGE SETRANGE MSETNX RENAME TYPE RANDOMKEY FLUSHDB FLUSHALL MEMORY SETEX PSETEX GETEX
    EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST TTL PTTL EXPIRETIME PEXPIRETIME EXPIRED EVALSHA"""
_NAMES_V3 = f"{_NAMES_V2} FINGERPRINT GETPREFIX LOCK UNLOCK TIE"
_NAMES_V4 = f"{_NAMES_V3} COPY STAMP GETSTAMP ACQUIRE RELEASE CLAIM"
_NAMES_V5 = _NAMES_V4
_NAMES_V6 = f"""{_NAMES_V5} LPUSH LPUSHX LPOP RPUSH RPUSHX RPOP LMPOP LMOVE RPOPLPUSH LLEN LRANGE
    LINDEX LSET LTRIM LINSERT LREM LPOS HSET HMSET HSETNX HGET HMGET HEXISTS HSTRLEN HDEL HINCRBY
    HINCRBYFLOAT HLEN HGETALL HKEYS HVALS HRANDFIELD HSCAN SADD SREM SISMEMBER SMISMEMBER SCARD
    SMEMBERS SRANDMEMBER SPOP SSCAN SMOVE SUNION SUNIONSTORE SINTER SINTERSTORE SDIFF SDIFFSTORE
    SINTERCARD ZADD ZINCRBY ZREM ZMSCORE ZSCORE ZRANK ZREVRANK ZCARD ZPOPMIN ZPOPMAX ZMPOP
    ZRANDMEMBER ZSCAN ZUNION ZUNIONSTORE ZINTER ZINTERSTORE ZDIFF ZDIFFSTORE ZINTERCARD ZRANGE
    ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREVRANGEBYLEX ZRANGESTORE ZCOUNT ZLEXCOUNT
    ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREMRANGEBYLEX BLPOP BRPOP BZPOPMIN BZPOPMAX BLMOVE BRPOPLPUSH
    BLMPOP BZMPOP PUBLISH"""
_NAMES_V7 = f"""{_NAMES_V6} RENAMENX MOVE MPTTL MFILL SPUBLISH XADD XTRIM XDEL XSETID XLEN XRANGE
    XREVRANGE XREAD XGROUP XREADGROUP XACK XCLAIM XAUTOCLAIM XPENDING XINFO SORT SORT_RO BITFIELD
    BITFIELD_RO"""
_NAMES_V8 = f"""{_NAMES_V7} PRESENT GETBIT SETBIT BITCOUNT BITPOS BITOP PFADD PFCOUNT PFMERGE
    GEOADD GEOPOS GEOHASH GEODIST GEOSEARCH GEOSEARCHSTORE GEORADIUS GEORADIUS_RO GEORADIUSBYMEMBER
    GEORADIUSBYMEMBER_RO OBJECT"""

# To begin a new version, call _add_older_version() here for the version that was the newest so far.

# --------------------------------------------------------------------------------------- version 10

COMMANDS_V10 = _add_older_version(_NAMES_V8, CURRENT_FEATURES)

# ---------------------------------------------------------------------------------------- version 9

COMMANDS_V9 = _add_older_version(_NAMES_V8, FEATURES_V9)

# ---------------------------------------------------------------------------------------- version 8

COMMANDS_V8 = _add_older_version(_NAMES_V8, FEATURES_V8)
COMMANDS_V8["BITFIELD_RO"] = replace(
    COMMANDS_V8["BITFIELD_RO"], usage="BITFIELD_RO key [GET encoding position]"
)

# ---------------------------------------------------------------------------------------- version 7

COMMANDS_V7 = _add_older_version(_NAMES_V7, FEATURES_V7)
for _name in ("XREADGROUP", "XTRIM"):
    # In a usage line, angle brackets let a required clause stand anywhere among the options. In
    # version 7, the clause had to come before the options, so remove the brackets.
    _usage = COMMANDS_V7[_name].usage.replace("<", "").replace(">", "")
    COMMANDS_V7[_name] = replace(COMMANDS_V7[_name], usage=_usage)


def _check_memory(command: Command) -> None:
    """Check only the subcommand of MEMORY, because version 7 ignored its options."""
    if command[1].upper() != "USAGE":
        raise CommandFailedError(f"ERR unknown subcommand '{command[1]}'.")


COMMANDS_V7["MEMORY"] = replace(COMMANDS_V7["MEMORY"], converters={}, check=_check_memory)

# Version 7 compared keywords with str.upper(), which also accepts some arguments that are not
# ASCII, such as one with a dotless i.
COMMANDS_V7 |= {
    name: replace(command, converters={**command.converters, UPPERCASE_KEYWORD: str.upper})
    for name, command in COMMANDS_V7.items()
    if command.syntax.options or "|" in command.usage or command.parser_class is not CommandParser
}

# ---------------------------------------------------------------------------------------- version 6

COMMANDS_V6 = _add_older_version(_NAMES_V6, FEATURES_V6)
_ONLY_DATABASE_ZERO = {"database": partial(parse_database, databases=range(1))}
COMMANDS_V6["COPY"] = replace(COMMANDS_V6["COPY"], converters=_ONLY_DATABASE_ZERO)

# ---------------------------------------------------------------------------------------- version 5

COMMANDS_V5 = _add_older_version(_NAMES_V5, FEATURES_V5)

# ---------------------------------------------------------------------------------------- version 4

COMMANDS_V4 = _add_older_version(_NAMES_V4, FEATURES_V4)


def without_size_limits(command: Command) -> Command:
    """
    Return *command* without the size limit for values that a server may have appended to it.

    If *command* is a pipeline, remove the limit from each command in it.
    """
    is_pipeline = command[0] in pipelines.PIPELINE_NAMES
    if is_pipeline and any(map(str.startswith, command, repeat(SIZE_LIMIT_PREFIX))):
        return pipelines.map_commands(command, lambda subcommand: split_size_limit(subcommand)[0])
    return split_size_limit(command)[0]


# ---------------------------------------------------------------------------------------- version 3

COMMANDS_V3 = _add_older_version(_NAMES_V3, FEATURES_V2_V3)
COMMANDS_V3["UNLOCK"] = replace(COMMANDS_V3["UNLOCK"], is_quota_exempt=False)
for _name in ("SET", "GETEX", "EXPIREAT"):
    _converter = COMMANDS_V3[_name].syntax.converters["unix-seconds"]._replace(may_overflow=True)  # type: ignore[union-attr]
    COMMANDS_V3[_name] = replace(
        COMMANDS_V3[_name], converters={**COMMANDS_V3[_name].converters, "unix-seconds": _converter}
    )
for _name in ("EXPIREAT", "PEXPIREAT"):
    COMMANDS_V3[_name] = replace(
        COMMANDS_V3[_name], function=partial(COMMANDS_V3[_name].function, compares_unix_times=False)
    )


def _parse_current_time(argument: str) -> TimeToLive:
    """
    Parse *argument* as the current Unix time in milliseconds.

    The number must be small enough to be valid as a count of seconds too, because EXPIRETIME
    checked it that way up to version 3.
    """
    as_seconds = ExpiryConverter(1000 * MILLISECOND).parse_ttl(argument, "EXPIRETIME", None)
    return TimeToLive(as_seconds.microseconds // MILLISECOND)


COMMANDS_V3["EXPIRETIME"] = replace(
    COMMANDS_V3["EXPIRETIME"], converters={"now": _parse_current_time}
)


@COMMANDS_V3.writes(
    _CURRENT_COMMANDS["SETRANGE"].usage, converters=_CURRENT_COMMANDS["SETRANGE"].converters
)
def _set_range(keyspace: Keyspace, key: str, offset: int, value: str, *size_limit: str) -> Result:
    """Run SETRANGE as version 3 did: an empty *value* still removes an expired key."""
    if not value and keyspace.get(key) is None:
        keyspace.delete(key)
    set_range = _CURRENT_COMMANDS["SETRANGE"].function
    result: Result = set_range(keyspace, key, offset, value, *size_limit)
    return result


@COMMANDS_V3.reads("RANDOMKEY [draw]")
def _random_key(keyspace: Keyspace, seed: int = 0) -> Steps[Result]:
    """Run RANDOMKEY as version 3 did: it may pick an expired key, and then returns None."""
    time = keyspace.time
    keyspace.time = 0  # At time 0, no key has expired.
    key: str | None = yield from _CURRENT_COMMANDS["RANDOMKEY"].function(keyspace, seed)
    keyspace.time = time
    return None if key is None or keyspace.get(key) is None else key


@COMMANDS_V3.writes("TIE key anchorkey value")
def _attach(keyspace: Keyspace, key: str, lease_key: str, value: str) -> Result:
    """
    Run TIE, which makes *key* expire together with the key *lease_key*, as version 3 did.

    That version accepted a *lease_key* that had already expired.
    """
    # The lease key must have an expiry time of its own, and not be attached to a third key.
    if key == lease_key or expiry_of(keyspace.entry(lease_key))[:1] in ((), (ATTACHED,)):
        return 0
    if keyspace.has_value(key, value):
        keyspace.expire(key, (ATTACHED, lease_key))
    return int(keyspace.has_value(key, value))


def _clear(preserved: PreservedEntries, keyspace: Keyspace, mode: str = "SYNC") -> Result:
    """
    Run FLUSHDB as versions 2 and 3 did, keeping the keys that the function *preserved* returns.

    Those versions checked *mode* when the command ran, not when it was queued. So it is checked
    here, where an invalid *mode* fails only this command and does not abort a whole transaction.
    """
    if mode.upper() not in ("ASYNC", "SYNC"):
        raise CommandFailedError(SYNTAX_ERROR)
    keyspace.clear(preserved)
    return True


def _without_expiring_locks(
    time: int, entries: Entries, indexed_keys: Entries, features: VersionFeatures
) -> Iterator[tuple[str, Entry]]:
    """Yield what survived a flush in version 3: held locks, but no unchanged entry with a TTL."""
    surviving = flush_survivors(time, entries, indexed_keys, features)
    return (
        (key, entry) for key, entry in surviving if type(entry) is str or entry is not entries[key]
    )


_FLUSH_USAGES = ("FLUSHDB [mode]", "FLUSHALL [mode]")
COMMANDS_V3.writes(*_FLUSH_USAGES)(partial(_clear, _without_expiring_locks))


def exceeds_by_padding(command: Command, free_bytes: float) -> bool:
    """
    Return whether old versions refused the pipeline *command* without running it.

    They estimated how many bytes its SETRANGE and INCRBYFLOAT commands might add. They refused the
    pipeline if that estimate exceeded both *free_bytes* and COMMAND_BYTES_MAX.
    """
    command_names = pipelines.possible_command_names(command)
    may_pad = "SETRANGE" in command_names or "INCRBYFLOAT" in command_names
    is_pipeline = command[0] in pipelines.PIPELINE_NAMES
    subcommands = pipelines.commands_of(command) if may_pad and is_pipeline else ()
    padding = 0
    for subcommand in subcommands:
        if subcommand[0] == "SETRANGE" and len(subcommand) > len(("SETRANGE", "key")):
            offset = try_parse_int(subcommand[2]) or 0
            padding += min(max(0, offset), COMMAND_BYTES_MAX)
        elif subcommand[0] == "INCRBYFLOAT":
            padding += FLOAT_CHARACTERS_MAX
    return padding > max(COMMAND_BYTES_MAX, free_bytes)


# ---------------------------------------------------------------------------------------- version 2


def _refuse_unix_time(_: str) -> NoReturn:
    raise CommandFailedError(NO_TIME_OF_DAY)


_NO_UNIX_TIMES = dict.fromkeys(("unix-seconds", "unix-milliseconds"), _refuse_unix_time)

COMMANDS_V2 = _add_older_version(_NAMES_V2, FEATURES_V2_V3)
COMMANDS_V2 |= {
    name: replace(command, converters={**command.converters, **_NO_UNIX_TIMES})
    for name, command in COMMANDS_V2.items()
    if command.syntax.takes_unix_time
}
COMMANDS_V2.writes(*_FLUSH_USAGES)(partial(_clear, lambda *_: ()))


# ---------------------------------------------------------------------------------------- version 1

COMMANDS_V1 = _add_older_version(_NAMES_V1, FEATURES_V1)
COMMANDS_V1["SET"] = replace(COMMANDS_V1["SET"], usage="SET key value [NX | XX] [GET]")


# --------------------------------------------------------------------------------- several versions

_UNDECODED_LENGTH_CHECKS = {
    "key": length_limited("key", KEY_CHARACTERS_MAX),
    "pattern": length_limited("pattern", PATTERN_CHARACTERS_MAX),
}
"""
The functions with which versions 1 to 4 check the length of a key or pattern.

If the key or pattern is in base64, they measure it without decoding it first.
"""
for _table in (COMMANDS_V1, COMMANDS_V2, COMMANDS_V3, COMMANDS_V4):
    _table |= {
        name: replace(command, converters=_UNDECODED_LENGTH_CHECKS | {**command.converters})
        for name, command in _table.items()
    }

SUBCLASS_COMMANDS = COMMANDS_V3 | COMMANDS_V2
"""
The commands for a user's subclass of a built-in state machine. They behave as they did in this
package's third release.
"""
assert len(VERSIONS) == NEWEST_VERSION, "each version has a definition"
