"""
The commands on the expiry of keys, and those that tell whether a key has changed.

Two ideas here are not from Redis. A key can be *tied* to another key, its *anchor*, and then
expires with it. And a key can have a *stamp*: a random version id that lasts until the key is next
written.
"""

from functools import partial
from typing import Any

from multipaxos.machines.commands.strings import WHEN
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.syntax import KINDS, Time, capitals, short, whole
from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.keyspace.entries import (
    MILLISECOND,
    NO_END,
    NO_KEY,
    SECOND,
    TIED,
    TIME_MAX,
    Span,
)
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.work import KEY_WORK, work_to_copy
from multipaxos.machines.state_machine import EXPIRED, Command, FailedError, Result

FINGERPRINTED_CHARACTERS_MAX = 128 * 2**20
"""
The limit on the total length of the values that one FINGERPRINT hashes.

It is limited because the server can do nothing else while it hashes.
"""
TOO_MUCH_TO_WATCH = (
    f"REFUSED these keys hold more than {FINGERPRINTED_CHARACTERS_MAX} characters: watch fewer"
)
STAMP_CHARACTERS_MAX = 32

COMMANDS = Table()
reads, writes = COMMANDS.reads, COMMANDS.writes

# ------------------------------------------------------------------------------------------- expiry


def _check_conditions(command: Command) -> None:
    for word in command[3:]:
        if capitals(word) not in ("NX", "XX", "GT", "LT"):
            raise FailedError(f"ERR Unsupported option {word}")
    wanted = {*map(capitals, command[3:])}
    if "NX" in wanted and len(wanted) > 1:
        raise FailedError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if wanted == {"GT", "LT"}:
        raise FailedError("ERR GT and LT options at the same time are not compatible")


@writes(
    "EXPIRE key seconds [NX | XX] [GT | LT]",
    "PEXPIRE key milliseconds [NX | XX] [GT | LT]",
    "EXPIREAT key unix-seconds [NX | XX] [GT | LT]",
    "PEXPIREAT key unix-milliseconds [NX | XX] [GT | LT]",
    kinds={
        name: kind._replace(may_be_negative=True)
        for name, kind in KINDS.items()
        if isinstance(kind, Time)
    },
    check=_check_conditions,
    is_light=True,
)
def _expire(
    keys: Keyspace, key: str, span: Span, *conditions: str, by_moment: bool = True
) -> Result:
    wanted, old = {*map(capitals, conditions)}, keys.expiry(key)
    # For GT and LT, a key without an expiry time of its own counts as living for ever.
    left = keys.left(old) if wanted & {"GT", "LT"} else None
    if by_moment and left is not None and span.moment is not None and len(old) > 1:
        # If both times are absolute, compare them as the clients gave them. Converting each with a
        # server's clock could change their order, because clocks drift.
        left = span.microseconds + (int(old[1]) - span.moment) * MILLISECOND
    if (
        not keys.exists(key)
        or ("NX" if old else "XX") in wanted
        or ("GT" in wanted and (left is None or span.microseconds <= left))
        or ("LT" in wanted and left is not None and span.microseconds >= left)
    ):
        return 0
    keys.expire(key, keys.ending(span))
    return 1


@writes(f"GETEX key [{WHEN} | PERSIST]", is_light=True, returns_old=True)
def _get_and_expire(keys: Keyspace, key: str, lifetime: Span | str | None = None) -> Result:
    value = keys.get(key)
    if value is not None and lifetime is not None:
        old, new = keys.expiry(key), () if isinstance(lifetime, str) else keys.ending(lifetime)
        keys.expire(key, new)
        if not (old or new):
            keys.untouch()
    return value


@writes("PERSIST key", is_light=True)
def _persist(keys: Keyspace, key: str) -> Result:
    if not keys.expiry(key):
        return 0
    keys.expire(key, ())
    return 1


@writes("TIE key anchorkey value", is_light=True)
def _tie(keys: Keyspace, key: str, anchor: str, value: str) -> Result:
    """
    Make *key* expire together with the key *anchor*, provided that *key* has this *value*.

    The anchor must have an expiry time of its own.
    """
    if key == anchor or keys.expiry(anchor)[:1] in ((), (TIED,)) or not keys.holds(key, value):
        return 0
    keys.expire(key, (TIED, anchor))
    return 1


def _time_left(unit: int, keys: Keyspace, key: str, now: Span | None = None) -> Result:
    """
    Return the time to live of *key*, as a multiple of *unit* (which is in microseconds).

    If the current Unix time is passed as *now*, return the Unix time at which the key expires.
    """
    match keys.expiry(key):
        case (_, int(moment)) if now is not None:
            microseconds = moment * MILLISECOND
        case expiry if (left := keys.left(expiry)) is not None:
            microseconds = left + (0 if now is None else now.microseconds)
        case _:
            return NO_END if keys.exists(key) else NO_KEY
    # Round to the nearest unit, as Redis does.
    return (microseconds + unit // 2) // unit


_telling = partial(reads, kinds={"now": Time(MILLISECOND)}, is_light=True, tells_time=True)
_telling("TTL key", "EXPIRETIME key [now]")(partial(_time_left, SECOND))
_telling("PTTL key", "PEXPIRETIME key [now]")(partial(_time_left, MILLISECOND))


@_telling("MPTTL key [key ...]")
def _times_left(keys: Keyspace, *names: str) -> Result:
    """Return the PTTL of each key. The migration tool needs this, as it copies millions of keys."""
    return tuple([_time_left(MILLISECOND, keys, key) for key in names])


def _lifetime(word: str) -> int:
    microseconds = whole(word) * MILLISECOND
    if not 0 <= microseconds <= TIME_MAX:
        raise FailedError("ERR invalid expire time in 'mfill' command")
    return microseconds


@writes(
    "MFILL key milliseconds value [key milliseconds value ...]",
    kinds={"milliseconds": _lifetime},
    is_light=True,
)
def _fill(keys: Keyspace, *words: Any) -> Result:
    """
    Set each key that is missing, and return how many were set.

    Each key comes with its own time to live, where 0 means that it never expires.
    """
    count = 0
    for key, lifetime, value in zip(words[::3], words[1::3], words[2::3], strict=True):
        if keys.stored(key) is None:
            keys.put(key, value, keys.ending(Span(lifetime)) if lifetime else ())
            count += 1
    return count


@writes(f"{EXPIRED} key [key ...]", is_light=True)
def _remove(keys: Keyspace, *names: str) -> Result:
    """Remove those of the given keys that have expired. Servers issue this command themselves."""
    return keys.remove_due(names)


# ------------------------------------------------------------------------------------------ changes


@reads("PRESENT key [key ...]", is_light=True)
def _count_present(keys: Keyspace, *names: str) -> Result:
    """Count the keys that exist. Unlike with EXISTS, each may be in a different database."""
    return sum(map(keys.exists, keys.visiting(names)))


@reads("FINGERPRINT key [key ...]")
def _fingerprints(keys: Keyspace, *names: str) -> Result:
    """
    Return a hash of each key's value and expiry.

    On a cluster that runs version 7 or earlier of these commands, WATCH detects a change by
    comparing the hashes.
    """
    if (
        sum(len(keys.stored(key) or "") for key in keys.visiting(names))
        > FINGERPRINTED_CHARACTERS_MAX
    ):
        raise FailedError(TOO_MUCH_TO_WATCH)
    digests: dict[str, str | None] = dict.fromkeys(names)
    for name, key in zip(digests, keys.visiting(digests), strict=True):
        if (value := keys.stored(key)) is not None:
            keys.spend(KEY_WORK + max(len(value), work_to_copy(value)))
            digests[name] = fingerprint((value, *expiry) if (expiry := keys.expiry(key)) else value)
    return tuple(map(digests.get, names))


@writes(
    "STAMP key stamp",
    kinds={"stamp": short("stamp", STAMP_CHARACTERS_MAX)},
    is_light=True,
    is_exempt=True,
)
def _stamp(keys: Keyspace, key: str, stamp: str) -> Result:
    """
    Give *key* the version id *stamp* unless it already has one, and return its stamp.

    The next write to the key removes the stamp. A missing key gets no stamp, and the result is
    None.
    """
    if keys.exists(key) and keys.stamp(key) is None:
        keys.put_stamp(key, stamp)
    return keys.stamp(key)


@reads("GETSTAMP key", is_light=True)
def _get_stamp(keys: Keyspace, key: str) -> Result:
    return keys.stamp(key)
