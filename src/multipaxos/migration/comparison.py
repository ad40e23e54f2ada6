"""
Finds out whether the target of a Redis data migration already has the source's keys and values.

A value is compared in chunks, each small enough for one request; see :mod:`.chunks`.
"""

from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import Any

from multipaxos.migration.chunks import CollectionChunk, ValueChunk, WholeString
from multipaxos.migration.reading import TTL_MISSING, SourceEntry, expiry_times, read_strings
from multipaxos.migration.store_client import Command, StoreClient, StoreRefusedError, is_error
from multipaxos.system.clock import boot_seconds

EXPIRY_TOLERANCE_SECONDS = 5.0
"""
The most by which two expiry times may differ and still count as equal. They are never exact,
because a reply to PTTL takes time to arrive.
"""
MISMATCH_ERRORS = ("WRONGTYPE", "NOGROUP", "ERR no such key")
"""
The error prefixes which show that the target's key differs from the source's. Any other error says
nothing about the key.
"""


class TargetStatus(Enum):
    """What the target has at a key of the source."""

    MISSING = auto()
    EQUAL = auto()
    DIFFERENT = auto()


def compare(
    batch: Sequence[SourceEntry], source: StoreClient, target: StoreClient
) -> list[TargetStatus]:
    """Return what *target* has at each key of *batch*."""
    if not batch:
        return []
    if batch[0].value is None:  # The value is too large to be read in one request.
        return [_compare_large(batch[0], source, target)]
    keys = [entry.key for entry in batch]
    # The target often has none of these keys. Check for that first, with cheap commands.
    # An ACL may refuse DBSIZE. The target then counts as not empty, and EXISTS decides.
    is_empty = [*target.pipeline([(b"DBSIZE",)])] == [0]
    if is_empty or not (target.execute(b"EXISTS", keys[0]) or target.execute(b"EXISTS", *keys)):
        return [TargetStatus.MISSING] * len(batch)
    ttls = target.ttls_of(keys)
    expiries = expiry_times(ttls)
    equal = {*_equal_strings(batch, target), *_equal_collections(batch, target)}
    return [
        _classify(entry, ttl, expiry, is_value_equal=entry.key in equal)
        for entry, ttl, expiry in zip(batch, ttls, expiries, strict=True)
    ]


def is_explained_by_expiry(entry: SourceEntry, source: StoreClient, target: StoreClient) -> bool:
    """Return whether *entry* differs only because it has just expired at either server."""
    if entry.expires_at is None or entry.expires_at >= boot_seconds() + EXPIRY_TOLERANCE_SECONDS:
        return False
    return not (target.execute(b"EXISTS", entry.key) and source.execute(b"EXISTS", entry.key))


def _equal_strings(batch: Sequence[SourceEntry], target: StoreClient) -> Iterator[bytes]:
    values = {
        entry.key: entry.value.strings for entry in batch if isinstance(entry.value, WholeString)
    }
    target_values = zip(values, read_strings(target, [*values]), strict=True)
    return (key for key, value in target_values if [value] == values[key])


def _equal_collections(batch: Sequence[SourceEntry], target: StoreClient) -> Iterator[bytes]:
    values = {entry.key: entry.value for entry in batch if isinstance(entry.value, CollectionChunk)}
    queries: list[Command] = []
    for key, chunk in values.items():
        queries += [chunk.verify_command(key), (chunk.length_command, key)]
    replies = _query_target(queries, target)
    # Passing the same iterator twice takes the replies in pairs.
    for (key, chunk), reply, length in zip(values.items(), replies, replies, strict=True):
        if chunk.matches_reply(reply) and length == len(chunk):
            yield key


def _query_target(queries: Sequence[Command], target: StoreClient) -> Iterator[Any]:
    """
    Send the commands in *queries* to the target, and yield the replies.

    An error reply is yielded if it only shows that the key differs (see MISMATCH_ERRORS). Any other
    error reply raises StoreRefusedError.
    """
    for query, reply in zip(queries, target.pipeline(queries), strict=True):
        is_difference = is_error(reply) and str(reply).startswith(MISMATCH_ERRORS)
        yield reply if is_difference else target.check_reply(reply, query[0])


def _has_chunk(chunk: ValueChunk, key: bytes, target: StoreClient) -> bool:
    """
    Return whether the target's value at *key* contains *chunk*.

    If the target refuses the request, split the chunk in two and check each half.
    """
    try:
        (reply,) = _query_target([chunk.verify_command(key)], target)
    except StoreRefusedError:
        if not (halves := chunk.halves()):
            raise
        return all(_has_chunk(half, key, target) for half in halves)
    return chunk.matches_reply(reply)


def _compare_large(entry: SourceEntry, source: StoreClient, target: StoreClient) -> TargetStatus:
    assert entry.length_command is not None, "keys of unknown types are not compared"
    key = entry.key
    ttl = target.execute(b"PTTL", key)
    status = _classify(entry, ttl, *expiry_times([ttl]), is_value_equal=True)
    if status is not TargetStatus.EQUAL:
        return status
    (target_length,) = _query_target([(entry.length_command, key)], target)
    if target_length != source.execute(entry.length_command, key):
        return TargetStatus.DIFFERENT
    chunk_matches = (_has_chunk(chunk, key, target) for chunk in entry.read_chunks(source))
    return TargetStatus.EQUAL if all(chunk_matches) else TargetStatus.DIFFERENT


def _classify(
    entry: SourceEntry, ttl: int, expires_at: float | None, *, is_value_equal: bool
) -> TargetStatus:
    """Classify the target's key by its PTTL, its expiry time, and whether its value is equal."""
    if ttl == TTL_MISSING:
        return TargetStatus.MISSING
    if expires_at is None or entry.expires_at is None:
        is_expiry_equal = expires_at == entry.expires_at
    else:
        is_expiry_equal = abs(expires_at - entry.expires_at) <= EXPIRY_TOLERANCE_SECONDS
    if is_value_equal and is_expiry_equal:
        return TargetStatus.EQUAL
    return TargetStatus.DIFFERENT
