"""
Reads keys in batches from the source of a migration, the database whose data is being copied.

A batch holds either many keys with their whole values, or a single key whose value is too long to
be read at once. A large value is not kept in memory: it is read chunk by chunk whenever it is
needed.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain

from multipaxos.migration import streams
from multipaxos.migration.chunks import (
    CHUNK_BYTES,
    CHUNK_CLASSES,
    FIRST_READ_ELEMENTS,
    Substring,
    ValueChunk,
    WholeString,
)
from multipaxos.migration.store_client import (
    REFUSAL_ERRORS,
    StoreClient,
    StoreRefusedError,
    groups_of,
    halves_of,
    is_error,
)
from multipaxos.system.clock import boot_seconds

STRING = b"string"
NO_TYPE = b"none"
BATCH_BYTES = 4 * CHUNK_BYTES
BATCH_KEYS_MAX = 5000
"""
The most keys in a batch. It is large, because each request costs a multipaxos cluster a round of
consensus.
"""
KEYS_PER_MGET = 50
"""The most keys in one MGET. It is small, because a multipaxos cluster limits a reply's size."""
STRINGS_PER_ROUND_TRIP_MAX = 500
"""
The most string values requested in one round trip. The limit saves memory on the server, which
must buffer all of these values, however long they are.
"""
TTL_MISSING = -2
"""The reply of PTTL for a key that does not exist."""
NO_EXPIRY = -1
"""The reply of PTTL for a key that never expires."""


@dataclass(slots=True)
class SourceEntry:
    """A key of the source, with its expiry and, if it is short, its value."""

    key: bytes
    type: bytes
    """The reply to TYPE."""
    expires_at: float | None
    """
    The time at which the key expires, in seconds on this program's clock; None if it never expires.
    Because only this clock is used, the servers' clocks need not agree.
    """
    value: ValueChunk | None
    """The key's whole value, or None if the value must be read in chunks."""
    refusal: str | None = None
    """
    The error message if the source refuses even PTTL or TYPE for this key, for example because the
    user lacks permission. Otherwise None.
    """

    @property
    def length_command(self) -> bytes | None:
        """The command that returns the value's length, or None if the key's type is unknown."""
        if self.type == STRING:
            return b"STRLEN"
        if self.type in CHUNK_CLASSES:
            return CHUNK_CLASSES[self.type].length_command
        return streams.LENGTH_COMMAND if self.type == streams.STREAM else None

    def read_chunks(self, source: StoreClient) -> Iterator[ValueChunk]:
        """Yield the chunks of its value. A large value is read from *source* at each call."""
        if self.value is not None:
            return iter([self.value])
        if self.type == STRING:
            return Substring.read_chunks(source, self.key)
        if self.type == streams.STREAM:
            return streams.read_chunks(source, self.key)
        return CHUNK_CLASSES[self.type].read_chunks(source, self.key)


def expiry_times(ttls: Iterable[int]) -> list[float | None]:
    """
    Convert PTTL replies that have just arrived into expiry times on this program's clock.

    A key that never expires gets None.
    """
    now = boot_seconds()  # A monotonic clock that also counts a suspend.
    return [None if ttl == NO_EXPIRY else now + ttl / 1000 for ttl in ttls]


def read_strings(store: StoreClient, keys: Sequence[bytes]) -> Iterator[bytes | None]:
    """
    Yield the value of each of *keys*, or None if the key is missing or holds no string.

    To limit memory use, each round trip asks for about BATCH_BYTES of strings. The number of keys
    to ask for is estimated from the sizes of the strings in the previous round trip.
    """
    start = 0
    count = KEYS_PER_MGET
    while key_group := keys[start : start + count]:
        size = 1  # Not 0, because it is a divisor below.
        commands = ((b"MGET", *mget_keys) for mget_keys in groups_of(key_group, KEYS_PER_MGET))
        for reply in store.pipeline(commands):
            store.check_reply(reply, b"MGET")
            size += sum(map(len, filter(None, reply)))
            yield from reply
        start += count
        count = min(STRINGS_PER_ROUND_TRIP_MAX, max(KEYS_PER_MGET, BATCH_BYTES * count // size))


def read_batches(source: StoreClient, keys: Sequence[bytes]) -> Iterator[list[SourceEntry]]:
    """
    Read *keys* from *source* and yield them in batches, skipping any that no longer exist.

    The caller must not use *source* until the iteration has ended, because its connection may still
    have unread replies when a batch is yielded.
    """
    batch: list[SourceEntry] = []
    size = 0
    longest_key_bytes = max(map(len, keys), default=0)
    count = max(1, min(BATCH_KEYS_MAX, BATCH_BYTES // (1 + longest_key_bytes)))
    groups = (_read_entries_with_retries(source, key_group) for key_group in groups_of(keys, count))
    for entry in chain.from_iterable(groups):
        if batch and (entry.value is None or size > BATCH_BYTES or len(batch) == BATCH_KEYS_MAX):
            yield batch
            batch = []
            size = 0
        if entry.value is None:
            yield [entry]
        else:
            batch.append(entry)
            # Count the key's name three times, because copying it may send the name that often.
            size += entry.value.size + 3 * len(entry.key)
    if batch:
        yield batch


def _read_entries_with_retries(source: StoreClient, keys: Sequence[bytes]) -> Iterator[SourceEntry]:
    """
    Yield an entry for each of *keys* that exists, retrying refused requests with fewer keys.

    After a refusal, the unread keys are split into two halves, and each half is read separately. If
    even a single key is refused, its entry is yielded without a value.
    """
    unread = dict.fromkeys(keys)
    with suppress(*REFUSAL_ERRORS):
        for entry in _read_entries(source, keys):
            del unread[entry.key]
            yield entry
        return
    for half in halves_of([*unread]):
        if len(keys) > 1:
            yield from _read_entries_with_retries(source, half)
        elif entry_in_chunks := _entry_without_value(source, half[0]):
            yield entry_in_chunks


def _entry_without_value(source: StoreClient, key: bytes) -> SourceEntry | None:
    """Return an entry whose value will be read in chunks, or None if *key* no longer exists."""
    try:
        ttl, type_name = source.execute_all([(b"PTTL", key), (b"TYPE", key)])
    except StoreRefusedError as error:
        return SourceEntry(key, NO_TYPE, expires_at=None, value=None, refusal=str(error))
    if ttl == TTL_MISSING or type_name == NO_TYPE:
        return None
    (expires_at,) = expiry_times([ttl])
    return SourceEntry(key, type_name, expires_at, value=None)


def _read_entries(source: StoreClient, keys: Sequence[bytes]) -> Iterator[SourceEntry]:
    """Yield the entries of *keys*: first strings, then short collections, then all others."""
    expiries: dict[bytes, float | None] = {}
    # Most keys are strings, so MGET comes first. Only the keys for which it returns nil need TYPE.
    ttls = source.ttls_of(keys)
    all_expiries = expiry_times(ttls)
    values = read_strings(source, keys)
    for key, ttl, expiry, value in zip(keys, ttls, all_expiries, values, strict=True):
        if ttl == TTL_MISSING:
            continue
        if value is None:
            expiries[key] = expiry
        else:
            yield SourceEntry(key, STRING, expiry, WholeString([value]))
    types = source.execute_all([(b"TYPE", key) for key in expiries])
    others = [
        SourceEntry(key, type_name, expiries[key], value=None)
        for key, type_name in zip(expiries, types, strict=True)
    ]
    # Skip a key if TYPE now says "none" or "string": the key has changed since the MGET.
    large = [other for other in others if other.type not in {*CHUNK_CLASSES, STRING, NO_TYPE}]
    collections = [other for other in others if other.type in CHUNK_CLASSES]
    # CHUNK_CLASSES has a reader for each type of collection. Read the first chunk, at cursor 0.
    first_reads = (
        CHUNK_CLASSES[other.type].build_read(other.key, 0, FIRST_READ_ELEMENTS)
        for other in collections
    )
    for entry, reply in zip(collections, source.pipeline(first_reads), strict=True):
        if is_error(reply):
            large.append(entry)
            continue
        first, cursor = CHUNK_CLASSES[entry.type].parse_reply(reply, 0, FIRST_READ_ELEMENTS)
        if cursor or not first.is_small():
            large.append(entry)
        elif first.strings:
            yield SourceEntry(entry.key, entry.type, entry.expires_at, first)
    yield from large
