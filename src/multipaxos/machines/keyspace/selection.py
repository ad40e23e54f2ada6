"""Switches a draft between databases."""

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
from multipaxos.machines.keyspace.quota import NO_SHARE, Share, Tally, size_of

_Parked: TypeAlias = tuple[Entries, Any, Any, Any, int]
"""What a draft has of one database: its three forms of entries, its notable keys, its growth."""


class Selection(Draft):
    """
    A draft whose entries are those of the selected *database*. Between commands, that is 0.

    State, beside that: its *notable* keys, if the state has a *tally*; each database as it was
    *parked* last, once another was selected; and the part of the growth that is *elsewhere*.
    """

    database = _elsewhere = 0
    notable: Entries | None
    _tally: Tally | None
    _parked: dict[int, _Parked] | None = None

    def select(self, database: int) -> int:
        """Switch to *database*, and return the one that was selected."""
        last = self.database
        if database != last:
            parked = self._parked = self._parked or {}
            growth = self.growth - self._elsewhere
            parked[last] = self._before, self._entries, self._changed, self.notable, growth
            if database not in parked:
                entries = entries_of(parked[0][0], database)
                notable = self._tally and self._tally.others.get(database, NO_SHARE).notable
                parked[database] = entries, entries, None, notable, 0
            self._before, self._entries, self._changed, self.notable, growth = parked[database]
            self.database, self._elsewhere = database, self.growth - growth
        return last

    def visiting(self, names: Iterable[str]) -> Iterator[str]:
        """Yield each key in *names*. While that of a stored name is in use, select its database."""
        own = self.database
        for name in names:
            database, key = split_name(name) if self.coding.has_databases else (0, name)
            self.select(database or own)
            yield key
        self.select(own)

    def shares_after(self, before: Tally) -> Mapping[int, Share]:
        """Return what has become of the shares *before*, once the draft is finished."""
        if self._parked is None:
            return before.others
        shares = dict(before.others)
        for database, (*_, notable, growth) in self._parked.items():
            shares[database] = Share(shares.get(database, NO_SHARE).bytes + growth, notable)
        return {database: share for database, share in shares.items() if database and share.bytes}

    def _each_database(self) -> Iterator[int]:
        """Select each database that may have entries in turn."""
        own = self.select(0)
        for database in sorted({*databases_in(self._before), *(self._parked or ())}):
            self.select(database)
            yield database
        self.select(own)

    def _growth_if_emptied(self) -> int:
        tally = self._tally
        if tally is None:
            size = size_of(only(self._before, 0))
        elif self.database:
            size = tally.others.get(self.database, NO_SHARE).bytes
        else:
            size = tally.bytes - sum(share.bytes for share in tally.others.values())
        return self._elsewhere - size

    def _joined(self, finished: Mapping[int, Entries | None]) -> Entries | None:
        """Return the state with the *finished* databases; None if none of them has changed."""
        changed = {number: entries for number, entries in finished.items() if entries is not None}
        return with_databases(changed.pop(0, self._before), changed) if changed else None
