"""
Databases 0 to 15. Each is a Map of its own, so that FLUSHDB can drop one in a single step.

The state itself is database 0. One hidden entry in it holds databases 1 to 15, omitting empty ones.
Each of these 15 has a *tag*, a short string that no client can send. A command for one of them
carries the tag as its last argument. Where keys of several databases are mixed, each key goes by
its *stored name*, which is the tag followed by the key. The functions that implement commands see
only plain keys.

>>> split_database(append_database(("GET", "key"), 1)), split_qualified_key(qualify_key(1, "key"))
((('GET', 'key'), 1), (1, 'key'))
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any, NamedTuple

from immutables import Map

from multipaxos.machines.keyspace.entries import Entries, as_entries
from multipaxos.machines.keyspace.pages import (
    HIDDEN_EXPIRY,
    OTHER_DATABASES_KEY,
    has_pages_to_free,
    key_count,
)
from multipaxos.machines.state_machine import Command, State
from multipaxos.machines.texts import BASE64_PREFIX

DATABASES = range(16)
DATABASE_MARKER = f"{BASE64_PREFIX}@"
"""The prefix of a database's tag. The database's number follows in two digits."""
DATABASE_PREFIXES = ("", *(f"{DATABASE_MARKER}{number:02}" for number in DATABASES[1:]))
"""The tag of each database, by its number. Database 0 has the empty one."""
FLUSHALL = "FLUSHALL"
"""The name of the command that clears every database, whichever one it is sent to."""

_DATABASE_BY_PREFIX = {DATABASE_PREFIXES[number]: number for number in DATABASES[1:]}
DATABASE_PREFIX_LENGTH = len(DATABASE_PREFIXES[1])
_EMPTY: Entries = Map()


class FlushChanges(NamedTuple):
    """The changes made by a series of requests that includes FLUSHDB or FLUSHALL."""

    databases: frozenset[int]
    """The numbers of the databases that were cleared."""
    qualified_keys: tuple[str, ...]
    """
    The keys that may have been written, and the locks that have survived the flush.

    Each key has the prefix that identifies its database: see :func:`qualify_key`.
    """


def append_database(command: Command, database: int) -> Command:
    """Return *command* with the tag of *database* appended. The tag must stay the last word."""
    return (*command, DATABASE_PREFIXES[database]) if database else command


def split_database(command: Command) -> tuple[Command, int]:
    """Return *command* without its tag, and the number of the command's database."""
    database = (
        _DATABASE_BY_PREFIX.get(command[-1], 0) if len(command[-1]) == DATABASE_PREFIX_LENGTH else 0
    )
    return (command[:-1], database) if database else (command, 0)


def group_by_database(commands: Sequence[Command]) -> Iterator[tuple[int, list[Command]]]:
    """
    Split *commands* into series of consecutive commands for the same database.

    For each series, yield the database's number and the commands. The last argument that named the
    database (the tag) is removed from each command.
    """
    numbers: Iterator[Any] = map(_DATABASE_BY_PREFIX.get, map(itemgetter(-1), commands), repeat(0))
    for database, pairs in groupby(zip(commands, numbers, strict=True), itemgetter(1)):
        strip_database = itemgetter(slice(-1 if database else None))
        yield database, [*map(strip_database, map(itemgetter(0), pairs))]


def qualify_key(database: int, key: str) -> str:
    """Return a name that is unique across databases: a prefix for *database*, then *key*."""
    return DATABASE_PREFIXES[database] + key


def split_qualified_key(qualified_key: str) -> tuple[int, str]:
    """
    Return the number of the database that *qualified_key* belongs to, and the key without its prefix.

    A name without a database's prefix belongs to database 0. This is the inverse of
    :func:`qualify_key`.
    """
    database = _DATABASE_BY_PREFIX.get(qualified_key[:DATABASE_PREFIX_LENGTH], 0)
    return (database, qualified_key[DATABASE_PREFIX_LENGTH:]) if database else (0, qualified_key)


def other_databases(state: State) -> Entries:
    """Return a Map of the databases in *state* other than 0. Its keys are ``"1"``, ``"2"``, etc."""
    entry = state.get(OTHER_DATABASES_KEY) if type(state) is Map else None
    return entry[0] if type(entry) is tuple and entry and type(entry[0]) is Map else _EMPTY


def database_numbers(state: State) -> list[int]:
    """Return 0, and the other databases that have entries in *state*, in order."""
    return [0, *sorted(map(int, other_databases(state)))]


def database_entries(state: State, database: int) -> Entries:
    """
    Return the entries of *database*.

    Those of database 0 include the hidden entry that holds the other databases.
    """
    return other_databases(state).get(str(database), _EMPTY) if database else as_entries(state)


def isolate_database(state: State, database: int) -> Entries:
    """Return the entries of *database*, without the hidden entry that holds databases 1 to 15."""
    entries = database_entries(state, database)
    return entries.delete(OTHER_DATABASES_KEY) if other_databases(entries) else entries


def with_databases(state: Entries, changed: Mapping[int, Entries]) -> Entries:
    """
    Return *state* with some of its databases replaced.

    *changed* maps the number of a database to its new entries. It must not contain database 0.
    """
    others = dict(other_databases(state).items()) | {
        str(database): new_entries for database, new_entries in changed.items()
    }
    nonempty = Map({number: entries for number, entries in others.items() if entries})
    return (
        state.set(OTHER_DATABASES_KEY, (nonempty, HIDDEN_EXPIRY))
        if nonempty
        else isolate_database(state, 0)
    )


def key_counts(state: State) -> dict[int, int]:
    """Return the number of keys in each non-empty database; ``{}`` if *state* is not a Map."""
    numbers = database_numbers(state) if type(state) is Map else ()
    return {
        number: count for number in numbers if (count := key_count(database_entries(state, number)))
    }


def has_garbage(state: State) -> bool:
    """Tell whether any database still has tree nodes (pages) of a deleted collection to free."""
    return has_pages_to_free(state) or any(map(has_pages_to_free, other_databases(state).values()))
