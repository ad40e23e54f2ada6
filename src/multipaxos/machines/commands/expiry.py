"""
The state machine's commands for key expiry, and for detecting that a key has changed.

Two features are not from Redis. TIE attaches a key to a lease key, as in etcd, so that both expire
together. STAMP gives a key a version stamp: a random id that lasts until the key is next written.
"""

from functools import partial
from typing import Any

from multipaxos.machines.commands.strings import EXPIRY_OPTIONS
from multipaxos.machines.declaring.command_parser import (
    CONVERTERS,
    ExpiryConverter,
    ascii_upper,
    length_limited,
    parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.keyspace.cost import KEY_COST, cost_to_copy
from multipaxos.machines.keyspace.entries import (
    MILLISECOND,
    SECOND,
    TTL_MICROSECONDS_MAX,
    TTL_NO_EXPIRY,
    TTL_NO_KEY,
    TimeToLive,
    attached_to,
    has_own_time,
)
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.state_machine import EXPIRED, Command, CommandFailedError, Result

FINGERPRINTED_CHARACTERS_MAX = 128 * 2**20
"""
The limit on the total length of the values that one FINGERPRINT hashes.

It is limited because the server can do nothing else while it hashes.
"""
TOO_MUCH_TO_WATCH = (
    f"REFUSED these keys hold more than {FINGERPRINTED_CHARACTERS_MAX} characters: watch fewer"
)
STAMP_CHARACTERS_MAX = 32

COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes

# ------------------------------------------------------------------------------------------- expiry


def _check_conditions(command: Command) -> None:
    for argument in command[3:]:
        if ascii_upper(argument) not in ("NX", "XX", "GT", "LT"):
            raise CommandFailedError(f"ERR Unsupported option {argument}")
    options = {*map(ascii_upper, command[3:])}
    if "NX" in options and len(options) > 1:
        raise CommandFailedError(
            "ERR NX and XX, GT or LT options at the same time are not compatible"
        )
    if options == {"GT", "LT"}:
        raise CommandFailedError("ERR GT and LT options at the same time are not compatible")


@writes(
    "EXPIRE key seconds [NX | XX] [GT | LT]",
    "PEXPIRE key milliseconds [NX | XX] [GT | LT]",
    "EXPIREAT key unix-seconds [NX | XX] [GT | LT]",
    "PEXPIREAT key unix-milliseconds [NX | XX] [GT | LT]",
    converters={
        name: converter._replace(may_be_negative=True)
        for name, converter in CONVERTERS.items()
        if isinstance(converter, ExpiryConverter)
    },
    check=_check_conditions,
    is_cheap=True,
)
def _expire(
    keyspace: Keyspace,
    key: str,
    ttl: TimeToLive,
    *conditions: str,
    compares_unix_times: bool = True,
) -> Result:
    options = {*map(ascii_upper, conditions)}
    old = keyspace.expiry(key)  # Empty for never. An absolute time has Unix ms as a second item.
    # For GT and LT, a key without an expiry time of its own counts as living for ever.
    remaining = keyspace.time_until(old) if options & {"GT", "LT"} else None
    if compares_unix_times and remaining is not None and ttl.unix_ms is not None and len(old) > 1:
        # If both times are absolute, compare them as the clients gave them. Converting each with a
        # server's clock could change their order, because clocks drift.
        remaining = ttl.microseconds + (int(old[1]) - ttl.unix_ms) * MILLISECOND
    violated_option = "NX" if old else "XX"
    if (
        not keyspace.exists(key)
        or violated_option in options
        or ("GT" in options and (remaining is None or ttl.microseconds <= remaining))
        or ("LT" in options and remaining is not None and ttl.microseconds >= remaining)
    ):
        return 0
    keyspace.expire(key, keyspace.expiry_after(ttl))
    return 1


@writes(f"GETEX key [{EXPIRY_OPTIONS} | PERSIST]", is_cheap=True, keeps_long_result_for_retry=True)
def _get_and_expire(keyspace: Keyspace, key: str, ttl: TimeToLive | str | None = None) -> Result:
    value = keyspace.get(key)
    if value is not None and ttl is not None:
        old = keyspace.expiry(key)
        new = () if isinstance(ttl, str) else keyspace.expiry_after(ttl)
        keyspace.expire(key, new)
        if not (old or new):
            keyspace.untouch()  # A write that changes nothing does not abort a WATCH.
    return value


@writes("PERSIST key", is_cheap=True)
def _persist(keyspace: Keyspace, key: str) -> Result:
    if not keyspace.expiry(key):
        return 0
    keyspace.expire(key, ())
    return 1


@writes("TIE key anchorkey value", is_cheap=True)
def _attach(keyspace: Keyspace, key: str, lease_key: str, value: str) -> Result:
    """
    Make *key* expire together with the key *lease_key*, provided that *key* has this *value*.

    The lease key (``anchorkey`` in the syntax) must have an expiry time of its own.

    A client can thus keep many keys alive by renewing one. Once the lease key expires or is
    deleted, the next links remove its keys. TTL reports -1 for an attached key, and setting or
    clearing that key's expiry detaches it.
    """
    if (
        key == lease_key
        or not has_own_time(keyspace.expiry(lease_key))
        or not keyspace.has_value(key, value)
    ):
        return 0
    keyspace.expire(key, attached_to(lease_key))
    return 1


def _ttl(unit: int, keyspace: Keyspace, key: str, now: TimeToLive | None = None) -> Result:
    """
    Return the time to live of *key*, as a multiple of *unit* (which is in microseconds).

    If the current Unix time is passed as *now*, return the Unix time at which the key expires.
    """
    match keyspace.expiry(key):
        case (_, int(unix_ms)) if now is not None:
            microseconds = unix_ms * MILLISECOND
        case expiry if (remaining := keyspace.time_until(expiry)) is not None:
            origin = 0 if now is None else now.microseconds
            microseconds = origin + remaining
        case _:
            return TTL_NO_EXPIRY if keyspace.exists(key) else TTL_NO_KEY
    # Round to the nearest unit, as Redis does.
    return (microseconds + unit // 2) // unit


_reads_ttl = partial(
    reads, converters={"now": ExpiryConverter(MILLISECOND)}, is_cheap=True, depends_on_time=True
)
_reads_ttl("TTL key", "EXPIRETIME key [now]")(partial(_ttl, SECOND))
_reads_ttl("PTTL key", "PEXPIRETIME key [now]")(partial(_ttl, MILLISECOND))


@_reads_ttl("MPTTL key [key ...]")
def _ttl_many(keyspace: Keyspace, *key_names: str) -> Result:
    """Return the PTTL of each key. Our migration tool needs this, as it copies millions of keys."""
    return tuple([_ttl(MILLISECOND, keyspace, key) for key in key_names])


def _parse_ttl(argument: str) -> int:
    microseconds = parse_int(argument) * MILLISECOND
    if not 0 <= microseconds <= TTL_MICROSECONDS_MAX:
        raise CommandFailedError("ERR invalid expire time in 'mfill' command")
    return microseconds


@writes(
    "MFILL key milliseconds value [key milliseconds value ...]",
    converters={"milliseconds": _parse_ttl},
    is_cheap=True,
)
def _set_missing(keyspace: Keyspace, *arguments: Any) -> Result:
    """
    Set each key that is missing, and return how many were set.

    Each key comes with its own time to live, where 0 means that it never expires.
    """
    count = 0
    for key, ttl, value in zip(arguments[::3], arguments[1::3], arguments[2::3], strict=True):
        if keyspace.raw_value(key) is None:
            expiry = keyspace.expiry_after(TimeToLive(ttl)) if ttl else ()
            keyspace.put(key, value, expiry)
            count += 1
    return count


@writes(f"{EXPIRED} key [key ...]", is_cheap=True)
def _remove_expired(keyspace: Keyspace, *key_names: str) -> Result:
    """Remove the given keys if they have expired. Servers issue this command themselves."""
    return keyspace.remove_expired(key_names)


# ------------------------------------------------------------------------------------------ changes


@reads("PRESENT key [key ...]", is_cheap=True)
def _count_present(keyspace: Keyspace, *key_names: str) -> Result:
    """Count the keys that exist. Unlike with EXISTS, each may be in a different database."""
    # select_for_each selects the database that a name's prefix gives, and yields the bare key.
    return sum(map(keyspace.exists, keyspace.select_for_each(key_names)))


@reads("FINGERPRINT key [key ...]")
def _fingerprints(keyspace: Keyspace, *key_names: str) -> Result:
    """
    Return a hash of each key's value and expiry.

    On a cluster that runs version 7 or earlier of these commands, WATCH detects a change by
    comparing the hashes.
    """
    values = (keyspace.raw_value(key) or "" for key in keyspace.select_for_each(key_names))
    if sum(map(len, values)) > FINGERPRINTED_CHARACTERS_MAX:
        raise CommandFailedError(TOO_MUCH_TO_WATCH)
    digests: dict[str, str | None] = dict.fromkeys(key_names)
    for name, key in zip(digests, keyspace.select_for_each(digests), strict=True):
        if (value := unpack(keyspace.raw_value(key))) is not None:
            keyspace.add_cost(KEY_COST + max(len(value), cost_to_copy(value)))
            expiry = keyspace.expiry(key)
            hashed = (value, *expiry) if expiry else value
            digests[name] = fingerprint(hashed)
    return tuple(map(digests.get, key_names))


@writes(
    "STAMP key stamp",
    converters={"stamp": length_limited("stamp", STAMP_CHARACTERS_MAX)},
    is_cheap=True,
    is_quota_exempt=True,  # Allowed even if the stored data is at its size limit.
)
def _stamp(keyspace: Keyspace, key: str, stamp: str) -> Result:
    """
    Give *key* the version id *stamp* unless it already has one, and return its stamp.

    The next write to the key removes the stamp. A missing key gets no stamp, and the result is
    None.
    """
    if keyspace.exists(key) and keyspace.stamp(key) is None:
        keyspace.put_stamp(key, stamp)
    return keyspace.stamp(key)


@reads("GETSTAMP key", is_cheap=True)
def _get_stamp(keyspace: Keyspace, key: str) -> Result:
    return keyspace.stamp(key)
