"""
Presents all Redis databases of the replicated state as one mapping, to save and send in chunks.

Each key is qualified with a short prefix that identifies its database.

In a state, databases 1 to 15 are nested in one hidden entry. In the flat mapping, that entry is
replaced by a placeholder. If a mapping has no placeholder, all its keys belong to database 0, even
keys that seem to begin with a database prefix. The reason is that early versions and users' own
state machines allow any key.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, repeat
from typing import Any

from typing_extensions import override

from multipaxos.machines.json_values import are_ascii_strings
from multipaxos.machines.keyspace.databases import (
    DATABASE_MARKER,
    DATABASE_PREFIX_LENGTH,
    DATABASE_PREFIXES,
    other_databases,
    split_qualified_key,
    with_databases,
)
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.packing import packed_entry
from multipaxos.machines.keyspace.pages import HIDDEN_ENTRY_EXPIRY, OTHER_DATABASES_KEY
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import State

_DATABASES_PLACEHOLDER = "", HIDDEN_ENTRY_EXPIRY
"""An entry is a value and an expiry time. This time is in the past, which hides the entry."""


def flatten_databases(state: State) -> Any:
    """
    Return a view of all databases in *state* as one mapping.

    In the view, a key outside database 0 has a prefix that identifies its database. If *state* has
    only database 0, return *state* itself.
    """
    if type(state) is Map and OTHER_DATABASES_KEY in state and other_databases(state):
        return _FlatView(state)
    return state


def entry_count(state: State) -> int:
    """
    Return the number of entries in all databases; 0 if *state* is not a Map.

    The count includes the hidden entries (pages) that hold the elements of collections.
    """
    if type(state) is not Map:
        return 0
    return len(state) + sum(map(len, other_databases(state).values()))


def _split_databases(state: Entries) -> dict[int, Entries]:
    others = other_databases(state)
    databases = {0: state.set(OTHER_DATABASES_KEY, _DATABASES_PLACEHOLDER) if others else state}
    for number in sorted(map(int, others)):
        databases[number] = others[str(number)]
    return databases


class _FlatView(Mapping[str, State]):
    def __init__(self, state: Entries) -> None:
        self._databases = _split_databases(state)
        self._by_prefix = {
            DATABASE_PREFIXES[number]: entries for number, entries in self._databases.items()
        }

    @override
    def __len__(self) -> int:
        return sum(map(len, self._databases.values()))

    @override
    def __iter__(self) -> Iterator[str]:
        return chain(*[map(prefix.__add__, entries) for prefix, entries in self._by_prefix.items()])

    @override
    def __getitem__(self, qualified_key: str) -> State:
        database, key = split_qualified_key(qualified_key)
        return self._databases[database][key]

    @override
    def get(self, qualified_key: str, default: State = None, /) -> State:
        if entries := self._by_prefix.get(qualified_key[:DATABASE_PREFIX_LENGTH]):
            return entries.get(qualified_key[DATABASE_PREFIX_LENGTH:], default)
        return self._databases[0].get(qualified_key, default)

    @override
    def items(self) -> Any:
        values = chain(*[entries.values() for entries in self._databases.values()])
        return zip(self, values, strict=True)


class StateBuilder:
    """Rebuilds a state from its flat mapping, a few entries at a time."""

    def __init__(self, state: Entries | None = None, *, packs: bool = False) -> None:
        """
        Begin with a copy of the entries of *state*, or with no entries if *state* is None.

        If *packs* is true, values are packed as they are added. That needs a built-in machine.
        """
        self._packs = packs
        self._databases = defaultdict[int, Any](Map().mutate)
        """The entries of each database so far, as a mutable Map, by the database's number."""
        for number, entries in _split_databases(state or Map()).items():
            self._databases[number] = entries.mutate()

    def __contains__(self, qualified_key: str) -> bool:
        """Return whether *qualified_key* has an entry."""
        entries, key = self._locate(qualified_key)
        return key in entries

    def update(self, new_entries: Mapping[str, State]) -> None:
        """Add or replace the entries that the mapping *new_entries* holds."""
        needs_packing = self._packs and not are_ascii_strings(new_entries.values())
        if not (needs_packing or any(map(str.startswith, new_entries, repeat(DATABASE_MARKER)))):
            self._databases[0].update(new_entries)
            return
        for qualified_key, entry in new_entries.items():
            self.put(qualified_key, entry)

    def put(self, qualified_key: str, entry: State) -> None:
        """Add or replace one entry."""
        entries, key = self._locate(qualified_key)
        entries[key] = packed_entry(key, entry) if self._packs else entry

    def remove(self, qualified_keys: Iterable[str]) -> None:
        """Remove the entry of each name in *qualified_keys*; ignore names that have no entry."""
        for entries, key in map(self._locate, qualified_keys):
            entries.pop(key, None)

    def finish(self) -> Entries:
        """Return the state; nothing can be changed afterwards."""
        others: dict[int, Entries] = {
            number: entries.finish() for number, entries in self._databases.items()
        }
        state = others.pop(0)
        if state.get(OTHER_DATABASES_KEY) == _DATABASES_PLACEHOLDER:
            return with_databases(state.delete(OTHER_DATABASES_KEY), others)
        prefixed_entries = {
            DATABASE_PREFIXES[number] + key: entry
            for number, entries in others.items()
            for key, entry in entries.items()
        }
        return state.update(prefixed_entries)

    def _locate(self, qualified_key: str) -> tuple[Any, str]:
        if not qualified_key.startswith(DATABASE_MARKER) or qualified_key in self._databases[0]:
            return self._databases[0], qualified_key
        database, key = split_qualified_key(qualified_key)
        return self._databases[database], key
