"""
FLUSHDB revokes the keys that recipes hold, instead of deleting them.

A holder finds that its text has changed, but nobody else can take the key before the holder has
released it or its lease is over.
"""

from collections.abc import Iterator

from multipaxos.machines.keyspace.codings import TODAY, Coding
from multipaxos.machines.keyspace.entries import TIED, Entries, Entry, due, is_held
from multipaxos.machines.keyspace.lock_records import revoked

READERS = "#readers/"
"""A reader holds a key that consists of the lock's key, this, and a name that the lock lists."""
ANCHORS = "#session/"
"""A session ties its holds to a key under this. A user's sessions add the user's name and "/"."""


def survivors(
    time: int, entries: Entries, notable: Entries, coding: Coding = TODAY
) -> Iterator[tuple[str, Entry]]:
    """Yield what FLUSHDB leaves of *entries*: revoked keys, and the locks of revoked readers."""
    for key in notable:
        if is_held(entry := entries[key]) and (text := revoked(entry[0])):
            end = due(entries.get, entry)
            end = due(entries.get, entries[end]) if isinstance(end, str) else end
            if isinstance(end, int) and time < end < TIED:
                yield key, (text, end)
                lock, is_reader, _ = coding.as_escaped(key).rpartition(READERS)
                lock = coding.from_escaped(lock)
                if (
                    is_reader
                    and lock in entries
                    and (type(entries[lock]) is str or not revoked(entries[lock][0]))
                ):
                    yield lock, entries[lock]
