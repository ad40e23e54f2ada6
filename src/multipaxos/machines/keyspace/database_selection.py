"""Lets the mutable copy of the replicated state switch between databases, like Redis's SELECT."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

from multipaxos.machines.keyspace.databases import (
    database_entries,
    database_numbers,
    isolate_database,
    split_qualified_key,
    with_databases,
)
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.quota import (
    EMPTY_SUMMARY,
    DatabaseSummary,
    KeyIndex,
    SizedState,
    size_of,
)
from multipaxos.machines.keyspace.working_copy import WorkingCopy

_SavedDatabase: TypeAlias = tuple[Entries, Any, Any, Any, int]
"""
The saved attributes of a database that is not selected.

They are ``_original_entries``, ``_entries``, ``_mutable_entries``, ``key_index``, and the bytes by
which the database has grown.
"""


class DatabaseSelection(WorkingCopy):
    """A base class of ``Keyspace`` that selects a database. Other code sees only that database."""

    database = 0
    """The number of the selected database. Between two commands, it is 0."""
    _other_growth_bytes = 0
    """By how many bytes the other databases have grown. ``growth_bytes`` includes this amount."""
    key_index: KeyIndex | None
    """
    An index of the selected database's keys that must be found quickly, such as those of held
    distributed locks, which our FLUSHDB keeps. None if no such index is available.
    """
    _sized_state: SizedState | None
    """The initial state together with its size; None if the caller did not supply the size."""
    _saved_databases: dict[int, _SavedDatabase] | None = None
    """
    The saved attributes of each database, from when it was last deselected; None until the first
    switch.
    """

    def select(self, database: int) -> int:
        """Switch to *database*, and return the database that was selected before."""
        previous = self.database
        if database != previous:
            saved = self._saved_databases = self._saved_databases or {}
            growth = self.growth_bytes - self._other_growth_bytes
            saved[previous] = (
                self._original_entries,
                self._entries,
                self._mutable_entries,
                self.key_index,
                growth,
            )
            if database not in saved:
                original_state = saved[0][0]  # Database 0 contains the other databases.
                entries = database_entries(original_state, database)
                key_index = self._sized_state and self._sized_state.key_index_of(database)
                saved[database] = entries, entries, None, key_index, 0
            self._original_entries, self._entries, self._mutable_entries, self.key_index, growth = (
                saved[database]
            )
            self.database = database
            self._other_growth_bytes = self.growth_bytes - growth
        return previous

    def select_for_each(self, qualified_keys: Iterable[str]) -> Iterator[str]:
        """
        For each of *qualified_keys*, select its database, and yield the key without the prefix.

        A qualified key has an optional prefix that identifies a database. A key without a prefix
        belongs to the database that was selected at first, which is selected again at the end.
        """
        previous = self.database
        for qualified_key in qualified_keys:
            if self.features.has_databases:  # Older storage formats have only database 0.
                database, key = split_qualified_key(qualified_key)
            else:
                database = 0
                key = qualified_key
            self.select(database or previous)
            yield key
        self.select(previous)

    def database_growth_bytes(self, database: int) -> int:
        """Return by how many bytes *database* has grown."""
        previous = self.select(database)
        growth = self.growth_bytes - self._other_growth_bytes
        self.select(previous)
        return growth

    def database_summaries(self, before: SizedState) -> Mapping[int, DatabaseSummary]:
        """
        Return the current size and key index of each non-empty database except 0.

        *before* supplies the sizes and indexes from before the commands ran.
        """
        if self._saved_databases is None:
            return before.other_databases
        summaries = dict(before.other_databases)
        for database, (*_, key_index, growth) in self._saved_databases.items():
            old_bytes = summaries.get(database, EMPTY_SUMMARY).bytes
            summaries[database] = DatabaseSummary(old_bytes + growth, key_index)
        return {
            database: summary
            for database, summary in summaries.items()
            if database and summary.bytes
        }

    def _select_each_database(self) -> Iterator[int]:
        """Go through the databases that may have entries: select each, and yield its number."""
        previous = self.select(0)
        databases = {*database_numbers(self._original_entries), *(self._saved_databases or ())}
        for database in sorted(databases):
            self.select(database)
            yield database
        self.select(previous)

    def _growth_if_emptied(self) -> int:
        if self._sized_state is None:
            return self._other_growth_bytes - size_of(isolate_database(self._original_entries, 0))
        return self._other_growth_bytes - self._sized_state.database_bytes(self.database)

    def _combine_databases(self, finished: Mapping[int, Entries | None]) -> Entries | None:
        """
        Combine the databases into one state. Return None if no database has changed.

        *finished* maps a database's number to its new entries, or to None if it is unchanged.
        """
        changed = {number: entries for number, entries in finished.items() if entries is not None}
        if not changed:
            return None
        state = changed.pop(0, self._original_entries)
        return with_databases(state, changed)
