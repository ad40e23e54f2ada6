"""
Reads keys in batches from the source of a migration, the database whose data is being copied.

A batch holds either many keys with their whole values, or a single key whose value is too long to
be read at once. A long value is not kept in memory: it is read part by part whenever it is needed.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain

from multipaxos.migration import streams
from multipaxos.migration.parts import (
    COLLECTIONS,
    FIRST_ELEMENTS,
    PART_BYTES,
    Part,
    String,
    Substring,
)
from multipaxos.migration.store import REFUSALS, RefusedError, Store, groups_of, halves_of, is_error
from multipaxos.system.clock import boot_seconds

STRING, NO_TYPE = b"string", b"none"
BATCH_BYTES = 4 * PART_BYTES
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
MISSING, NO_EXPIRY = -2, -1
"""The replies of PTTL for a key that does not exist, and for one that never expires."""


@dataclass(slots=True)
class Entry:
    """A key of the source, with its expiry and, if it is short, its value."""

    key: bytes
    type: bytes
    """The reply to TYPE."""
    expires_at: float | None
    """
    The time at which the key expires, in seconds on this program's clock; None if it never expires.
    Because only this clock is used, the servers' clocks need not agree.
    """
    whole: Part | None
    """The key's whole value, or None if the value must be read in parts."""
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
        if self.type in COLLECTIONS:
            return COLLECTIONS[self.type].length_command
        return streams.LENGTH_COMMAND if self.type == streams.STREAM else None

    def parts(self, source: Store) -> Iterator[Part]:
        """Yield the parts of its value. A long value is read from *source* at each call."""
        if self.whole is not None:
            return iter([self.whole])
        if self.type == STRING:
            return Substring.all_of(source, self.key)
        if self.type == streams.STREAM:
            return streams.parts_of(source, self.key)
        return COLLECTIONS[self.type].all_of(source, self.key)


def expiry_times(ttls: Iterable[int]) -> list[float | None]:
    """
    Convert PTTL replies that have just arrived into expiry times on this program's clock.

    A key that never expires gets None.
    """
    now = boot_seconds()
    return [None if ttl == NO_EXPIRY else now + ttl / 1000 for ttl in ttls]


def strings_at(store: Store, keys: Sequence[bytes]) -> Iterator[bytes | None]:
    """
    Yield the value of each of *keys*, or None if the key is missing or holds no string.

    To limit memory use, each round trip asks for about BATCH_BYTES of strings. The number of keys
    to ask for is estimated from the sizes of the strings in the previous round trip.
    """
    start, count = 0, KEYS_PER_MGET
    while some := keys[start : start + count]:
        size = 1
        for reply in store.replies((b"MGET", *few) for few in groups_of(some, KEYS_PER_MGET)):
            size += sum(map(len, filter(None, store.checked(reply, b"MGET"))))
            yield from reply
        start += count
        count = min(STRINGS_PER_ROUND_TRIP_MAX, max(KEYS_PER_MGET, BATCH_BYTES * count // size))


def batches_of(source: Store, keys: Sequence[bytes]) -> Iterator[list[Entry]]:
    """
    Read *keys* from *source* and yield them in batches, skipping any that no longer exist.

    The caller must not use *source* until the iteration has ended, because its connection may still
    have unread replies when a batch is yielded.
    """
    batch: list[Entry] = []
    size = 0
    count = max(1, min(BATCH_KEYS_MAX, BATCH_BYTES // (1 + max(map(len, keys), default=0))))
    groups = (_entries_despite_refusals(source, some) for some in groups_of(keys, count))
    for entry in chain.from_iterable(groups):
        if batch and (entry.whole is None or size > BATCH_BYTES or len(batch) == BATCH_KEYS_MAX):
            yield batch
            batch, size = [], 0
        if entry.whole is None:
            yield [entry]
        else:
            batch.append(entry)
            # Count the key's name three times, because copying it may send the name that often.
            size += entry.whole.size + 3 * len(entry.key)
    if batch:
        yield batch


def _entries_despite_refusals(source: Store, keys: Sequence[bytes]) -> Iterator[Entry]:
    """
    Yield an Entry for each of *keys* that exists, retrying refused requests with fewer keys.

    After a refusal, the unread keys are split into two halves, and each half is read separately. If
    even a single key is refused, its Entry is yielded without a value.
    """
    unread = dict.fromkeys(keys)
    with suppress(*REFUSALS):
        for entry in _entries(source, keys):
            del unread[entry.key]
            yield entry
        return
    for half in halves_of([*unread]):
        if len(keys) > 1:
            yield from _entries_despite_refusals(source, half)
        elif entry_in_parts := _entry_without_value(source, half[0]):
            yield entry_in_parts


def _entry_without_value(source: Store, key: bytes) -> Entry | None:
    """Return an entry whose value will be read in parts, or None if *key* no longer exists."""
    try:
        ttl, kind = source.ask_each([(b"PTTL", key), (b"TYPE", key)])
    except RefusedError as error:
        return Entry(key, NO_TYPE, None, None, refusal=str(error))
    return (
        None
        if ttl == MISSING or kind == NO_TYPE
        else Entry(key, kind, expiry_times([ttl])[0], None)
    )


def _entries(source: Store, keys: Sequence[bytes]) -> Iterator[Entry]:
    """Yield the entries of *keys*: first strings, then short collections, then all others."""
    expiries: dict[bytes, float | None] = {}
    # Most keys are strings, so MGET comes first. Only the keys for which it returns nil need TYPE.
    ttls = source.ttls_of(keys)
    all_expiries = expiry_times(ttls)
    for key, ttl, expiry, value in zip(
        keys, ttls, all_expiries, strings_at(source, keys), strict=True
    ):
        if ttl == MISSING:
            continue
        if value is None:
            expiries[key] = expiry
        else:
            yield Entry(key, STRING, expiry, String([value]))
    types = source.ask_each([(b"TYPE", key) for key in expiries])
    others = [
        Entry(key, kind, expiries[key], None) for key, kind in zip(expiries, types, strict=True)
    ]
    # Skip a key if TYPE now says "none" or "string": the key has changed since the MGET.
    long = [one for one in others if one.type not in {*COLLECTIONS, STRING, NO_TYPE}]
    collections = [one for one in others if one.type in COLLECTIONS]
    firsts = (COLLECTIONS[one.type].reading(one.key, 0, FIRST_ELEMENTS) for one in collections)
    for entry, reply in zip(collections, source.replies(firsts), strict=True):
        if is_error(reply):
            long.append(entry)
            continue
        first, cursor = COLLECTIONS[entry.type].read(reply, 0, FIRST_ELEMENTS)
        if cursor or not first.is_small():
            long.append(entry)
        elif first.texts:
            yield Entry(entry.key, entry.type, entry.expires_at, first)
    yield from long
