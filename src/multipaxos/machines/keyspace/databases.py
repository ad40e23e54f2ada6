"""
Databases 0 to 15. Each is a Map with its own keys and pages, so FLUSHDB drops one in a single step.

The state itself is database 0, and one hidden entry holds the others that are not empty. Each of
those has a *tag*, which no client can spell. A command ends with the tag of its database, and a
key's *stored name* begins with it. Commands see only bare keys.

>>> untagged(tagged(("GET", "key"), 1)), split_name(stored_name(1, "key"))
((('GET', 'key'), 1), (1, 'key'))
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any, NamedTuple

from immutables import Map

from multipaxos.machines.keyspace.entries import Entries, by_key
from multipaxos.machines.keyspace.pages import HIDDEN, OTHERS, has_pages_to_free, key_count
from multipaxos.machines.state_machine import Command, State
from multipaxos.machines.texts import PACKED

DATABASES = range(16)
TAG = f"{PACKED}@"
"""Begins a tag; two digits follow."""
TAGS = ("", *(f"{TAG}{number:02}" for number in DATABASES[1:]))
FLUSHALL = "FLUSHALL"
"""The only command that changes databases without naming them."""

_NUMBERS = {TAGS[number]: number for number in DATABASES[1:]}
TAG_LENGTH = len(TAGS[1])
_EMPTY: Entries = Map()


class Flushed(NamedTuple):
    """The *databases* that were cleared, and the stored *names* of all else that may be new."""

    databases: frozenset[int]
    names: tuple[str, ...]


def tagged(command: Command, database: int) -> Command:
    """Return the complete *command* for *database*."""
    return (*command, TAGS[database]) if database else command


def untagged(command: Command) -> tuple[Command, int]:
    """Return *command* without its tag, and its database."""
    database = _NUMBERS.get(command[-1], 0) if len(command[-1]) == TAG_LENGTH else 0
    return (command[:-1], database) if database else (command, 0)


def runs_of(commands: Sequence[Command]) -> Iterator[tuple[int, list[Command]]]:
    """Yield each database with the untagged *commands* that go to it in a row."""
    numbers: Iterator[Any] = map(_NUMBERS.get, map(itemgetter(-1), commands), repeat(0))
    for database, pairs in groupby(zip(commands, numbers, strict=True), itemgetter(1)):
        bare = itemgetter(slice(-1 if database else None))
        yield database, [*map(bare, map(itemgetter(0), pairs))]


def stored_name(database: int, key: str) -> str:
    """Return the name that tells *key* in *database* from those in the others."""
    return TAGS[database] + key


def split_name(name: str) -> tuple[int, str]:
    """Invert :func:`stored_name`."""
    database = _NUMBERS.get(name[:TAG_LENGTH], 0)
    return (database, name[TAG_LENGTH:]) if database else (0, name)


def others_in(state: State) -> Entries:
    """Return the databases of *state* from 1 on, by their numbers in digits."""
    entry = state.get(OTHERS) if type(state) is Map else None
    return entry[0] if type(entry) is tuple and entry and type(entry[0]) is Map else _EMPTY


def databases_in(state: State) -> list[int]:
    """Return 0, and the other databases that have entries in *state*, in order."""
    return [0, *sorted(map(int, others_in(state)))]


def entries_of(state: State, database: int) -> Entries:
    """Return the entries of *database*. Those of database 0 hide the others."""
    return others_in(state).get(str(database), _EMPTY) if database else by_key(state)


def only(state: State, database: int) -> Entries:
    """Return the entries of *database*, without any other."""
    entries = entries_of(state, database)
    return entries.delete(OTHERS) if others_in(entries) else entries


def with_databases(state: Entries, changed: Mapping[int, Entries]) -> Entries:
    """Return *state* with these databases, from 1 on, in place of its own."""
    others = dict(others_in(state).items()) | {str(at): one for at, one in changed.items()}
    left = Map({number: entries for number, entries in others.items() if entries})
    return state.set(OTHERS, (left, HIDDEN)) if left else only(state, 0)


def key_counts(state: State) -> dict[int, int]:
    """Return the number of keys in each database that has any; nothing unless *state* is a Map."""
    numbers = databases_in(state) if type(state) is Map else ()
    return {number: count for number in numbers if (count := key_count(entries_of(state, number)))}


def has_garbage(state: State) -> bool:
    """Tell whether any database still has pages of a collection that is gone."""
    return has_pages_to_free(state) or any(map(has_pages_to_free, others_in(state).values()))
