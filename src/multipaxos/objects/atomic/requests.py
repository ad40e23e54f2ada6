"""
The requests of atomic functions: reads, commits and reservations.

A slow or distant caller could lose every race for a busy key. So a call that keeps conflicting
reserves the key for one attempt, and the commits of others fail meanwhile. Safety never depends on
a reservation. It is stored under the key's name plus a suffix, so the same ACL rules apply, and it
expires. It is a Redis set, because our change feeds and prefix reads (GETPREFIX) see only strings.
Any other key with such a name is an invalid reservation, and is ignored.

A function *send* returns RESULT_TOO_LARGE if the request was applied, but its reply was lost and
was too large for the servers to keep.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from itertools import chain, groupby, starmap
from typing import Any

from multipaxos.client.calls import to_ttl_ms
from multipaxos.client.errors import CommandError, RefusedError, UnknownOutcomeError
from multipaxos.client.multiplexing.coalescing import pack_batch
from multipaxos.machines.keyspace.entries import TTL_NO_EXPIRY
from multipaxos.machines.keyspace.recipe_formats import RESERVATION_SUFFIX
from multipaxos.machines.pipelines import (
    RESEND_ALONE,
    expect_result,
    expect_value,
    mark_stepwise,
    pack_conditional_transaction,
)
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_LOST, RESULT_TOO_LARGE
from multipaxos.objects.atomic.attempt import (
    KEEP_TTL,
    Addition,
    BufferedWrite,
    JsonByKey,
    QueueReads,
    ReadSnapshot,
    merge_additions,
)
from multipaxos.objects.listings import AllItems, Count, Listing, Page, Send, items_of

DATABASE_CLAIM_KEYS = tuple(
    f"multipaxos/database-{database}{RESERVATION_SUFFIX}" for database in range(16)
)
"""The keys that protect each database from eviction. They look like reservations."""
RESERVED_KEY_CHARACTERS_MAX = 1000
"""A reservation's name has only this much of its key, so that it is never too long."""
COMPARED_CHARACTERS_MAX = 256
"""For a longer value, a commit sends a hash to compare with."""
SEPARATE_CONDITIONS_MAX = 8
"""For more missing keys than this, one condition that counts them is cheaper."""


async def read_snapshot(
    send: Send,
    keys: Collection[str],
    listings: Sequence[Listing],
    queue_reads: Sequence[Command] = (),
) -> ReadSnapshot:
    """Read *keys*, *listings* and *queue_reads* at one moment."""
    if any(isinstance(listing, Page | Count) for listing in listings):
        with suppress(CommandError, RefusedError):
            return await _read_snapshot(send, keys, listings, queue_reads)
    prefixes = dict.fromkeys(listing.prefix for listing in listings)
    return await _read_snapshot(send, keys, [*map(AllItems, prefixes)], queue_reads)


async def _read_snapshot(
    send: Send, keys: Collection[str], listings: Sequence[Listing], queue_reads: Sequence[Command]
) -> ReadSnapshot:
    prefixes = tuple(listing.prefix for listing in listings if isinstance(listing, AllItems))
    keys = [key for key in keys if not key.startswith(prefixes)]
    if len(keys) == 1 and not (listings or queue_reads):
        with suppress(CommandError):  # The batch below gives an error that names the key.
            return ReadSnapshot({keys[0]: await send(("GET", keys[0]))})
    reads: list[Command] = []
    if keys:
        # MGET returns None for a collection, as for a missing key. EXISTS tells them apart.
        reads += [("EXISTS", *keys), ("MGET", *keys)]
    first_queue_read = len(reads)
    reads += [*queue_reads, *(listing.command for listing in listings)]
    results: Any = ()
    if reads:
        results = await _execute_reads(send, reads)
    for result in results:
        if isinstance(result, Failure):
            raise CommandError(result.text.removeprefix("ERR "))
    count, values = results[:2] if keys else (0, ())
    json_by_key: JsonByKey = dict(zip(keys, values, strict=True))
    if count + values.count(None) > len(keys):
        keys_without_value = [repr(key) for key in keys if json_by_key[key] is None]
        suspects = " or ".join(keys_without_value[-10:])
        raise CommandError(f"WRONGTYPE a key holds a collection instead of JSON: see {suspects}")
    snapshot = ReadSnapshot(json_by_key, prefixes)
    snapshot.queue_reads = dict(zip(queue_reads, results[first_queue_read:], strict=False))
    for listing, result in zip(listings, results[len(reads) - len(listings) :], strict=True):
        if isinstance(listing, Count):
            snapshot.results[listing] = result
        else:
            items = items_of(result)
            json_by_key.update(items)
            if isinstance(listing, Page):
                snapshot.results[listing] = [*items]
    return snapshot


async def _execute_reads(send: Send, reads: list[Command]) -> Any:
    with suppress(RefusedError, CommandError, UnicodeEncodeError):
        results = await send(pack_batch(reads))
        if RESEND_ALONE not in results:  # The result of a read that the batch has left out.
            return results
    # A batch is limited in length, and leaves out what is invalid or follows a long reply. A
    # transaction costs a write, but is answered in full or refused with the reason.
    results = await send(
        pack_conditional_transaction((), reads)
    )  # A transaction without preconditions.
    if results == RESULT_TOO_LARGE or RESULT_TOO_LARGE in results:
        raise UnknownOutcomeError(RESULT_LOST)  # It was resent. The next attempt reads again.
    return results


def commit_command(
    read_set: JsonByKey,
    writes: Sequence[BufferedWrite],
    reservations: Collection[str],
    ignored: Collection[str] = (),
    additions: Sequence[Addition] = (),
    queue_reads: QueueReads | None = None,
) -> Command:
    """
    Return a request that applies *writes* and ends our *reservations*, if *read_set* is unchanged.

    It also requires that nobody else has reserved a key that it replaces. *ignored* names the
    invalid reservations. The *additions* follow the writes, and rest on the *queue_reads*.
    """
    conditions = [
        _unchanged_condition(key, value) for key, value in read_set.items() if value is not None
    ]
    missing = [key for key, value in read_set.items() if value is None]
    keys = dict.fromkeys(write.key for write in writes)
    # Creating a key ignores its reservation. That can cost the holder only one more attempt.
    reservation_keys = [reservation_key(key) for key in keys if read_set.get(key, "") is not None]
    other_reservations = [
        name for name in reservation_keys if name not in reservations and name not in ignored
    ]
    conditions += _absence_conditions(missing + other_reservations)
    if len(keys) == len(writes):
        commands = [*_merge_writes(writes)]
    else:
        # Several calls write one key, and watchers must see each of its values.
        commands = mark_stepwise([*map(_write_command, writes)])
    type_checks = dict.fromkeys(addition.type_check for addition in additions)
    conditions += [expect_result(type_check, None) for type_check in type_checks]
    conditions += starmap(expect_result, (queue_reads or {}).items())
    commands += merge_additions(additions)
    if reservations:
        commands.append(("DEL", *sorted(reservations)))
    return pack_conditional_transaction(conditions, commands)


async def check_types(send: Send, additions: Sequence[Addition]) -> None:
    """Raise CommandError if a key of the *additions* has the wrong type."""
    for addition in {addition.type_check: addition for addition in additions}.values():
        try:
            await send(addition.type_check)
        except CommandError:
            raise addition.wrong_type_error() from None


def _write_command(write: BufferedWrite) -> Command:
    if write.json_value is None:
        return "DEL", write.key
    if write.ttl_ms == KEEP_TTL:
        return "SET", write.key, write.json_value, KEEP_TTL
    expiry = () if write.ttl_ms is None else ("PX", write.ttl_ms)
    return "SET", write.key, write.json_value, *expiry


def _merge_writes(writes: Sequence[BufferedWrite]) -> Iterator[Command]:
    """Yield the commands for *writes* in order, merging adjacent writes into MSET or DEL."""
    groups = groupby(writes, lambda write: (write.json_value is None, write.ttl_ms))
    for (is_deleted, ttl_ms), group in groups:
        commands = map(_write_command, group)
        if ttl_ms is None:
            command_name = "DEL" if is_deleted else "MSET"
            arguments = chain.from_iterable(command[1:] for command in commands)
            yield command_name, *arguments
        else:
            yield from commands


def reserve_command(names: Collection[str], seconds: float) -> Command:
    """Return a request that takes the reservations *names* for *seconds*, if all are free."""
    commands: list[Command] = []
    for name in names:
        commands += ("SADD", name, "1"), ("PEXPIRE", name, to_ttl_ms(seconds))
    return pack_conditional_transaction(_absence_conditions(names), commands)


async def find_invalid_reservations(send: Send, keys: Collection[str]) -> set[str]:
    """Return the reservation keys for *keys* that exist, but are not sets with a TTL."""
    names = [*map(reservation_key, keys)]
    reads: list[Command] = [(read, name) for name in names for read in ("TYPE", "PTTL")]
    results = await _execute_reads(send, reads)
    states = zip(names, results[::2], results[1::2], strict=True)
    return {
        name
        for name, key_type, ttl_ms in states
        if key_type not in ("none", "set") or ttl_ms == TTL_NO_EXPIRY
    }


def reservation_key(key: str) -> str:
    """Return the key that holds the reservation of *key*."""
    return key[:RESERVED_KEY_CHARACTERS_MAX] + RESERVATION_SUFFIX


def _absence_conditions(keys: Collection[str]) -> list[Command]:
    if len(keys) > SEPARATE_CONDITIONS_MAX:
        return [expect_result(("EXISTS", *keys), 0)]
    return [expect_value(key, None) for key in keys]


def _unchanged_condition(key: str, value: str) -> Command:
    # The servers keep unprintable text in another form, whose hash would differ from ours.
    if len(value) > COMPARED_CHARACTERS_MAX and value.isprintable():
        return expect_result(("GET", key), value)
    return expect_value(key, value)
