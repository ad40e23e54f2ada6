"""
FLUSHDB marks the locks of our client library as lost, instead of deleting them.

The holder of such a lock finds that its value has changed. But nobody else can take the lock until
the holder has released it or its lease is over, so there are never two holders at once.
"""

from collections.abc import Iterator
from typing import Any

from multipaxos.machines.keyspace.entries import (
    ATTACHED,
    Entries,
    Entry,
    expiry_time_or_lease_key,
    is_held_lock,
)
from multipaxos.machines.keyspace.recipe_formats import mark_lost
from multipaxos.machines.keyspace.version_features import CURRENT_FEATURES, VersionFeatures

READERS_INFIX = "#readers/"
"""
The middle part of the key of each reader of a read-write lock.

The whole key consists of the lock's key, this text, and the reader's name. The lock's value lists
the names of its readers.
"""
SESSION_KEY_PREFIX = "#session/"
"""
The prefix of the key that stands for a session of our client library. All locks of the session
expire together with that key.

If the client has logged in, the user's name and "/" follow the prefix.
"""


def flush_survivors(
    time: int, entries: Entries, indexed_keys: Entries, features: VersionFeatures = CURRENT_FEATURES
) -> Iterator[tuple[str, Entry]]:
    """
    Yield the keys and entries that survive a FLUSHDB of *entries*.

    Only *indexed_keys*, an index over some of *entries*, is examined, so it must include all held
    locks. A lock that is still held at *time* survives, marked as lost. A read-write lock has a
    main key, and one key for each reader. If a reader's key survives, so does the main key.
    """
    for key in indexed_keys:
        entry = entries[key]
        lost_value = _revoked_value(entry)
        if not lost_value:
            continue
        expires_at = expiry_time_or_lease_key(entries.get, entry)
        if isinstance(expires_at, str):
            # The lock is attached to a lease key, and expires together with that key.
            expires_at = expiry_time_or_lease_key(entries.get, entries[expires_at])
        # ATTACHED is the placeholder that attached keys store as their expiry time.
        if isinstance(expires_at, int) and time < expires_at < ATTACHED:
            yield key, (lost_value, expires_at)
            # A stored key may be in base64. Convert it to escaped text, which can be split.
            main_key, is_reader, _ = features.as_escaped(key).rpartition(READERS_INFIX)
            main_key = features.from_escaped(main_key)
            main_entry = entries.get(main_key) if is_reader else None
            if main_entry is not None and not _revoked_value(main_entry):
                yield main_key, main_entry


def _revoked_value(entry: Any) -> str | None:
    """Return the value of the lock in *entry*, marked as lost; None if it is no held lock."""
    return mark_lost(entry[0]) if is_held_lock(entry) else None
