"""
FLUSHDB marks the locks of our client library as lost, instead of deleting them.

The holder of such a lock finds that its value has changed. But nobody else can take the lock until
the holder has released it or its lease is over, so there are never two holders at once.
"""

from collections.abc import Iterator

from multipaxos.machines.keyspace.codings import TODAY, Coding
from multipaxos.machines.keyspace.entries import TIED, Entries, Entry, due, is_held
from multipaxos.machines.keyspace.lock_records import revoked

READERS = "#readers/"
"""
The middle part of the key of each reader of a read-write lock.

The whole key consists of the lock's key, this text, and the reader's name. The lock's value lists
the names of its readers.
"""
ANCHORS = "#session/"
"""
The prefix of the key that stands for a session of our client library. All locks of the session
expire together with that key.

If the client has logged in, the user's name and "/" follow the prefix.
"""


def survivors(
    time: int, entries: Entries, notable: Entries, coding: Coding = TODAY
) -> Iterator[tuple[str, Entry]]:
    """
    Yield the keys and entries that survive a FLUSHDB of *entries*.

    Only the keys in *notable* are examined, so it must include all held locks. A lock that is still
    held at *time* survives, marked as lost. A read-write lock has a main key, and one key for each
    reader. If a reader's key survives, so does the main key.
    """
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
