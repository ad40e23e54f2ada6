"""
Writes keys to the target of a migration between Redis-compatible servers.

Each key appears whole, with its expiry, or not at all.

After an interruption each key is therefore either correct or missing, and the next run needs no
record of the earlier one. A large value is built under a temporary name, the staging key, and is
then renamed.

A key that another client writes at the same time is never overwritten by accident. A collection is
protected by WATCH, from before it is compared with the source until it is written. A string uses a
faster method: it is set only if it is missing.
"""

import secrets
from collections.abc import Sequence
from math import ceil

from multipaxos.migration.chunks import CHUNK_BYTES, ValueChunk
from multipaxos.migration.comparison import TargetStatus, compare
from multipaxos.migration.reading import STRING, SourceEntry
from multipaxos.migration.store_client import (
    REFUSAL_ERRORS,
    Command,
    StoreClient,
    StoreRefusedError,
    groups_of,
)
from multipaxos.migration.streams import EntriesChunk
from multipaxos.system.clock import boot_seconds

STAGING_PREFIX = b"multipaxos:migrating:"
STAGING_PATTERN = STAGING_PREFIX + b"[0-9a-f]" * 16
"""
Matches the staging keys: the temporary keys in which large values are built. It is valid both as a
SCAN pattern and as a regular expression.
"""
WATCHED_KEYS_MAX = 1500
"""The most keys watched at once. In Redis, the time for WATCH is quadratic in their number."""


def write_batch(
    batch: Sequence[SourceEntry], source: StoreClient, target: StoreClient, *, replaces: bool
) -> None:
    """
    Write the keys of *batch* that *target* lacks.

    If *replaces* is true, also overwrite the keys that have a different value on *target*.
    """
    if batch[0].value is None:  # It was too large to be read at once.
        _write_large(batch[0], source, target, replaces=replaces)
        return
    strings = [entry for entry in batch if entry.type == STRING]
    if strings and target.has_bulk_commands:  # Only a multipaxos cluster has them.
        # Write the strings with MFILL, a multipaxos command that sets only missing keys and so
        # needs no transaction. Comparing them with the target beforehand is worthwhile in two
        # cases: if keys may be replaced, or if the first key already exists there, which suggests
        # that an earlier run has copied this batch.
        if replaces or target.execute(b"EXISTS", strings[0].key):
            statuses = compare(strings, source, target)
        else:
            statuses = [TargetStatus.MISSING] * len(strings)
        missing = _entries_with_status(strings, statuses, TargetStatus.MISSING)
        target.execute_all(_small_value_commands(missing, target))
        differing: list[SourceEntry] = []
        if replaces:
            differing = _entries_with_status(strings, statuses, TargetStatus.DIFFERENT)
        batch = [*differing, *(entry for entry in batch if entry.type != STRING)]
    for group in groups_of(batch, WATCHED_KEYS_MAX):
        _write_watched(group, source, target, replaces=replaces)


def _entries_with_status(
    batch: Sequence[SourceEntry], statuses: Sequence[TargetStatus], *wanted: TargetStatus
) -> list[SourceEntry]:
    return [entry for entry, status in zip(batch, statuses, strict=True) if status in wanted]


def _write_watched(
    batch: Sequence[SourceEntry], source: StoreClient, target: StoreClient, *, replaces: bool
) -> None:
    if collections := [entry.key for entry in batch if entry.type != STRING]:
        target.execute(b"WATCH", *collections)
    statuses = compare(batch, source, target)
    statuses_to_write = [TargetStatus.MISSING]
    if replaces:
        statuses_to_write.append(TargetStatus.DIFFERENT)
    entries = _entries_with_status(batch, statuses, *statuses_to_write)
    commands = _small_value_commands(entries, target)
    if replaces and TargetStatus.DIFFERENT in statuses:
        commands.insert(0, (b"DEL", *(entry.key for entry in entries)))
    _commit(commands, target)


def _write_large(
    entry: SourceEntry, source: StoreClient, target: StoreClient, *, replaces: bool
) -> None:
    (status,) = compare([entry], source, target)
    if status is TargetStatus.MISSING or (replaces and status is TargetStatus.DIFFERENT):
        staging_key = new_staging_key()
        try:
            commands = _build_staged(entry, staging_key, source, target)
            # WATCH is sent only now, after the value is built, because a multipaxos cluster does
            # not batch the commands of a client that watches a key.
            target.execute(b"WATCH", entry.key)
            if not replaces and target.execute(b"EXISTS", entry.key):
                commands = []  # Another client has created the key meanwhile.
            _commit(commands, target)
        except REFUSAL_ERRORS:
            # Delete the temporary key, to make room for the keys that are still to be copied.
            target.execute(b"DEL", staging_key)
            raise
        target.execute(b"DEL", staging_key)  # It still exists if it was not renamed.


def _commit(commands: Sequence[Command], target: StoreClient) -> None:
    """Run *commands* in a transaction. If there are no commands, just send UNWATCH."""
    if not commands:
        target.execute(b"UNWATCH")
        return
    results = target.execute_all([(b"MULTI",), *commands, (b"EXEC",)])[-1]
    if results is None or (commands[-1][0], results[-1]) == (b"MSETNX", 0):
        raise StoreRefusedError("somebody else keeps writing it at the target")
    for command, result in zip(commands, results, strict=True):
        target.check_reply(result, command[0])


def new_staging_key() -> bytes:
    """
    Return a new name for a staging key, the temporary key in which a large value is built.

    The name is random, so that a delayed write from an earlier attempt cannot change the new key.
    """
    return STAGING_PREFIX + secrets.token_hex(8).encode()


def delete_staging_keys(target: StoreClient) -> None:
    """Delete the temporary keys that interrupted copies have left in the selected database."""
    cursor = None
    while cursor != b"0":
        arguments = b"MATCH", STAGING_PATTERN, b"COUNT", b"10000"
        cursor, staging_keys = target.execute(b"SCAN", cursor or b"0", *arguments)
        target.execute_all([(b"DEL", staging_key) for staging_key in staging_keys])


def _build_staged(
    entry: SourceEntry, staging_key: bytes, source: StoreClient, target: StoreClient
) -> list[Command]:
    """
    Copy the value of *entry* into the temporary key *staging_key* on the target.

    Return the commands that give that key its real name and its expiry. Return an empty list if the
    value's length has changed at the source during the copy.
    """
    assert entry.length_command is not None, "keys of unknown types are not written"
    for chunk in entry.read_chunks(source):
        _append_chunk(chunk, staging_key, target)
    staged_length = target.execute(entry.length_command, staging_key)
    source_length = source.execute(entry.length_command, entry.key)
    if staged_length == source_length and target.execute(b"EXISTS", staging_key):
        return [(b"RENAME", staging_key, entry.key), *_expiry_commands(entry)]
    return []


def _append_chunk(chunk: ValueChunk, staging_key: bytes, target: StoreClient) -> None:
    """
    Add *chunk*, part of a value, to the temporary key *staging_key*.

    If *target* refuses the chunk, split it in two where possible and add each half separately.
    """
    try:
        target.execute_all(chunk.write_commands(staging_key))
    except StoreRefusedError:
        # Do not retry a stream's entries in halves: each has its own XADD already, and some may
        # have been added.
        if isinstance(chunk, EntriesChunk) or not (halves := chunk.halves()):
            raise
        for half in halves:
            _append_chunk(half, staging_key, target)


def _small_value_commands(entries: Sequence[SourceEntry], target: StoreClient) -> list[Command]:
    """
    Return the commands that write *entries*, whose values must have been read whole.

    Where possible, small strings are combined into one command that sets many keys.
    """
    commands: list[Command] = []
    bulk_arguments: list[bytes] = []
    for entry in entries:
        assert entry.value is not None, "a long value has a batch of its own"
        if entry.type != STRING:
            commands += *entry.value.write_commands(entry.key), *_expiry_commands(entry)
        elif entry.value.size > CHUNK_BYTES or (entry.expires_at and not target.has_bulk_commands):
            arguments = (b"PX", _milliseconds_until(entry.expires_at)) if entry.expires_at else ()
            commands += [
                (*command, *arguments) for command in entry.value.write_commands(entry.key)
            ]
        elif target.has_bulk_commands:
            ttl_ms = _milliseconds_until(entry.expires_at) if entry.expires_at else b"0"
            bulk_arguments += entry.key, ttl_ms, *entry.value.strings
        else:
            bulk_arguments += entry.key, *entry.value.strings
    name = b"MFILL" if target.has_bulk_commands else b"MSETNX"
    return [*commands, (name, *bulk_arguments)] if bulk_arguments else commands


def _expiry_commands(entry: SourceEntry) -> list[Command]:
    if entry.expires_at is None:
        return []
    return [(b"PEXPIRE", entry.key, _milliseconds_until(entry.expires_at))]


def _milliseconds_until(expires_at: float) -> bytes:
    return b"%d" % max(1, ceil(1000 * (expires_at - boot_seconds())))
