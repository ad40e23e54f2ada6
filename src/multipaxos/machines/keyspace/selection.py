"""
Lets the working copy of a state switch between its databases.

A database's *notable* keys are the few that FLUSHDB and upgrades must find without visiting all
keys, such as the keys of held locks. A *tag* is the prefix that says which database a key is in.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

from multipaxos.machines.keyspace.databases import (
    databases_in,
    entries_of,
    only,
    split_name,
    with_databases,
)
from multipaxos.machines.keyspace.draft import Draft
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.quota import NO_SHARE, Notable, Share, SizedState, size_of

_Parked: TypeAlias = tuple[Entries, Any, Any, Any, int]
"""
The saved attributes of a database that is not selected.

They are ``_before``, ``_entries``, ``_changed``, ``notable``, and the bytes by which the database
has grown.
"""


class Selection(Draft):
    """The part of the keyspace that selects a database. The other parts see only that database."""

    database = 0
    """The number of the selected database. Between two commands, it is 0."""
    _elsewhere = 0
    """By how many bytes the other databases have grown. ``growth`` includes this amount."""
    notable: Notable | None
    """
    An index of the selected database's keys that must be found quickly, such as the held locks
    that FLUSHDB keeps. None if no such index is available.
    """
    _sized: SizedState | None
    """The initial state together with its size; None if the caller did not supply the size."""
    _parked: dict[int, _Parked] | None = None
    """
    The saved attributes of each database, from when it was last deselected; None until the first
    switch.
    """

    def select(self, database: int) -> int:
        """Switch to *database*, and return the database that was selected before."""
        last = self.database
        if database != last:
            parked = self._parked = self._parked or {}
            growth = self.growth - self._elsewhere
            parked[last] = self._before, self._entries, self._changed, self.notable, growth
            if database not in parked:
                entries = entries_of(parked[0][0], database)
                notable = self._sized and self._sized.notable_of(database)
                parked[database] = entries, entries, None, notable, 0
            self._before, self._entries, self._changed, self.notable, growth = parked[database]
            self.database, self._elsewhere = database, self.growth - growth
        return last

    def visiting(self, names: Iterable[str]) -> Iterator[str]:
        """
        For each of *names*, select the database that it belongs to, and yield the plain key.

        A name is a key with an optional prefix that identifies a database. A name without a prefix
        belongs to the database that was selected at first. That database is selected again at the
        end.
        """
        own = self.database
        for name in names:
            database, key = split_name(name) if self.coding.has_databases else (0, name)
            self.select(database or own)
            yield key
        self.select(own)

    def growth_of(self, database: int) -> int:
        """Return by how many bytes *database* has grown."""
        own = self.select(database)
        growth = self.growth - self._elsewhere
        self.select(own)
        return growth

    def shares_after(self, before: SizedState) -> Mapping[int, Share]:
        """
        Return the current size and index of special keys of each non-empty database except 0.

        *before* supplies the sizes and indexes from before the commands ran.
        """
        if self._parked is None:
            return before.others
        shares = dict(before.others)
        for database, (*_, notable, growth) in self._parked.items():
            shares[database] = Share(shares.get(database, NO_SHARE).bytes + growth, notable)
        return {database: share for database, share in shares.items() if database and share.bytes}

    def _each_database(self) -> Iterator[int]:
        """Go through the databases that may have entries: select each, and yield its number."""
        own = self.select(0)
        for database in sorted({*databases_in(self._before), *(self._parked or ())}):
            self.select(database)
            yield database
        self.select(own)

    def _growth_if_emptied(self) -> int:
        if self._sized is None:
            return self._elsewhere - size_of(only(self._before, 0))
        return self._elsewhere - self._sized.bytes_of(self.database)

    def _joined(self, finished: Mapping[int, Entries | None]) -> Entries | None:
        """
        Combine the databases into one state. Return None if no database has changed.

        *finished* maps a database's number to its new entries, or to None if it is unchanged.
        """
        changed = {number: entries for number, entries in finished.items() if entries is not None}
        return with_databases(changed.pop(0, self._before), changed) if changed else None
