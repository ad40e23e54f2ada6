"""
Presents all databases of a state as one flat mapping, which can be saved and sent in slices.

Each key appears under its *stored name*: a short prefix that names its database (the *tag*),
followed by the key.

In a state, databases 1 to 15 are nested in one hidden entry. In the flat mapping, that entry is
replaced by an empty marker. If a mapping has no such marker, all its names are taken as plain keys
of database 0, even those that seem to begin with a tag. The reason is that early versions and
users' own state machines allow any key.

A *page* is a node of the tree in which a collection is stored. Pages are hidden entries too.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, repeat
from typing import Any

from immutables import Map
from typing_extensions import override

from multipaxos.machines.keyspace import pages
from multipaxos.machines.keyspace.databases import (
    TAG,
    TAG_LENGTH,
    TAGS,
    databases_in,
    entries_of,
    others_in,
    split_name,
    with_databases,
)
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.pages import HIDDEN, OTHERS
from multipaxos.machines.state_machine import State

_MARK = "", HIDDEN


def flat(state: State) -> Any:
    """
    Return a view of all databases in *state* as one mapping.

    In the view, a key outside database 0 has a prefix that identifies its database. If *state* has
    only database 0, return *state* itself.
    """
    return _Flat(state) if type(state) is Map and OTHERS in state and others_in(state) else state


def entry_count(state: State) -> int:
    """
    Return the number of entries in all databases; 0 if *state* is not a Map.

    The count includes the hidden entries (pages) that hold the elements of collections.
    """
    return len(state) + sum(map(len, others_in(state).values())) if type(state) is Map else 0


def changed_pages(then: Entries, now: Entries, names: Iterable[str]) -> Iterator[str]:
    """
    Yield the names of the internal entries that differ between the states *then* and *now*.

    Most internal entries are pages: nodes of the trees in which collections are stored. *names* are
    the keys used by the commands that ran between the two states. All names, both given and
    yielded, have the prefix that identifies their database.
    """
    if not (others_in(then) or others_in(now)):
        yield from pages.changed_pages(then, now, names)
        return
    yield OTHERS
    keys = defaultdict[int, list[str]](list)
    for database, key in map(split_name, names):
        keys[database].append(key)
    for database, tag in enumerate(TAGS):
        old, new = entries_of(then, database), entries_of(now, database)
        yield from map(tag.__add__, pages.changed_pages(old, new, keys[database]))


def _parts_of(state: Entries) -> dict[int, Entries]:
    parts = {number: entries_of(state, number) for number in databases_in(state)}
    return parts | {0: state.set(OTHERS, _MARK)} if len(parts) > 1 else parts


class _Flat(Mapping[str, State]):
    def __init__(self, state: Entries) -> None:
        self._parts = _parts_of(state)
        self._by_tag = {TAGS[number]: part for number, part in self._parts.items()}

    @override
    def __len__(self) -> int:
        return sum(map(len, self._parts.values()))

    @override
    def __iter__(self) -> Iterator[str]:
        return chain(*[map(TAGS[number].__add__, part) for number, part in self._parts.items()])

    @override
    def __getitem__(self, name: str) -> State:
        database, key = split_name(name)
        return self._parts[database][key]

    @override
    def get(self, name: str, default: State = None, /) -> State:
        if entries := self._by_tag.get(name[:TAG_LENGTH]):
            return entries.get(name[TAG_LENGTH:], default)
        return self._parts[0].get(name, default)

    @override
    def items(self) -> Any:
        return zip(self, chain(*[part.values() for part in self._parts.values()]), strict=True)


class StateBuilder:
    """Rebuilds a state from the form that :func:`flat` gives, a few entries at a time."""

    def __init__(self, state: Entries | None = None) -> None:
        """Begin with a copy of the entries of *state*, or with no entries if *state* is None."""
        self._parts = defaultdict[int, Any](Map().mutate)
        """The entries of each database so far, as a mutable Map, by the database's number."""
        self._parts.update({at: part.mutate() for at, part in _parts_of(state or Map()).items()})

    def __contains__(self, name: str) -> bool:
        """Tell whether *name* has an entry."""
        entries, key = self._place_of(name)
        return key in entries

    def update(self, some: Mapping[str, State]) -> None:
        """Add or replace the entries that the mapping *some* holds."""
        if not any(map(str.startswith, some, repeat(TAG))):
            self._parts[0].update(some)
            return
        for name, entry in some.items():
            self.put(name, entry)

    def put(self, name: str, entry: State) -> None:
        """Add or replace one entry."""
        entries, key = self._place_of(name)
        entries[key] = entry

    def remove(self, names: Iterable[str]) -> None:
        """Remove the entry of each name in *names*; ignore names that have no entry."""
        for entries, key in map(self._place_of, names):
            entries.pop(key, None)

    def finish(self) -> Entries:
        """Return the state; nothing can be changed afterwards."""
        others: dict[int, Entries] = {at: part.finish() for at, part in self._parts.items()}
        state = others.pop(0)
        if state.get(OTHERS) == _MARK:
            return with_databases(state.delete(OTHERS), others)
        return state.update(
            {TAGS[at] + key: entry for at, part in others.items() for key, entry in part.items()}
        )

    def _place_of(self, name: str) -> tuple[Any, str]:
        is_bare = not name.startswith(TAG) or name in self._parts[0]
        database, key = (0, name) if is_bare else split_name(name)
        return self._parts[database], key
