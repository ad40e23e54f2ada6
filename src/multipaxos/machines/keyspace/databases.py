"""
Databases 0 to 15. Each is a Map of its own, so that FLUSHDB can drop one in a single step.

The state itself is database 0. One hidden entry in it holds databases 1 to 15, unless they are
empty. Each of these 15 has a database prefix, a short string that no client can send. A command for
such a database carries the prefix as its last argument. Where keys of several databases are mixed,
each key is qualified with its prefix. The functions that implement commands see only unqualified
keys.

>>> split_database(append_database(("GET", "key"), 1)), split_qualified_key(qualify_key(1, "key"))
((('GET', 'key'), 1), (1, 'key'))
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any, NamedTuple

from multipaxos.machines.keyspace.entries import Entries, as_entries
from multipaxos.machines.keyspace.pages import (
    HIDDEN_ENTRY_EXPIRY,
    OTHER_DATABASES_KEY,
    has_pages_to_free,
    key_count,
)
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command, State
from multipaxos.machines.texts import BASE64_PREFIX

DATABASES = range(16)
DATABASE_MARKER = f"{BASE64_PREFIX}@"
"""
The start of every database prefix. The database's number follows in two digits.

BASE64_PREFIX marks a client's string that is stored in base64, which never contains "@".
"""
DATABASE_PREFIXES = ("", *(f"{DATABASE_MARKER}{number:02}" for number in DATABASES[1:]))
"""The prefix of each database, by its number. The prefix of database 0 is empty."""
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
    The keys that may have been written, and those of clients' held locks, which survive a flush.

    Each key has the prefix that identifies its database: see :func:`qualify_key`.
    """


def append_database(command: Command, database: int) -> Command:
    """Return *command* with the prefix of *database* appended. It must stay the last argument."""
    return (*command, DATABASE_PREFIXES[database]) if database else command


def split_database(command: Command) -> tuple[Command, int]:
    """Return *command* without its database prefix, and the number of the command's database."""
    if len(command[-1]) != DATABASE_PREFIX_LENGTH:
        return command, 0
    database = _DATABASE_BY_PREFIX.get(command[-1], 0)
    return (command[:-1], database) if database else (command, 0)


def group_by_database(commands: Sequence[Command]) -> Iterator[tuple[int, list[Command]]]:
    """
    Split *commands* into groups of consecutive commands for the same database.

    For each group, yield the database's number and the commands without their database prefix.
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
    Return the database number of *qualified_key*, and the key without its prefix.

    A name without a database's prefix belongs to database 0. This is the inverse of
    :func:`qualify_key`.
    """
    database = _DATABASE_BY_PREFIX.get(qualified_key[:DATABASE_PREFIX_LENGTH], 0)
    if database:
        return database, qualified_key[DATABASE_PREFIX_LENGTH:]
    return 0, qualified_key


def other_databases(state: State) -> Entries:
    """Return a Map of the databases in *state* other than 0. Its keys are ``"1"``, ``"2"``, etc."""
    entry = state.get(OTHER_DATABASES_KEY) if type(state) is Map else None
    if type(entry) is tuple and entry and type(entry[0]) is Map:
        databases: Entries = entry[0]
        return databases
    return _EMPTY


def database_numbers(state: State) -> list[int]:
    """Return 0, and the other databases that have entries in *state*, in order."""
    return [0, *sorted(map(int, other_databases(state)))]


def database_entries(state: State, database: int) -> Entries:
    """
    Return the entries of *database*.

    The entries of database 0 include the hidden entry that holds the other databases.
    """
    if database:
        entries: Entries = other_databases(state).get(str(database), _EMPTY)
        return entries
    return as_entries(state)


def isolate_database(state: State, database: int) -> Entries:
    """Return the entries of *database*, without the hidden entry that holds databases 1 to 15."""
    entries = database_entries(state, database)
    return entries.delete(OTHER_DATABASES_KEY) if other_databases(entries) else entries


def with_databases(state: Entries, changed: Mapping[int, Entries]) -> Entries:
    """
    Return *state* with some of its databases replaced.

    *changed* maps the number of a database to its new entries. It must not contain database 0.
    """
    others = dict(other_databases(state).items())
    for database, new_entries in changed.items():
        others[str(database)] = new_entries
    nonempty = Map({number: entries for number, entries in others.items() if entries})
    if nonempty:
        return state.set(OTHER_DATABASES_KEY, (nonempty, HIDDEN_ENTRY_EXPIRY))
    return isolate_database(state, 0)


def key_counts(state: State) -> dict[int, int]:
    """Return the number of keys in each non-empty database; ``{}`` if *state* is not a Map."""
    numbers = database_numbers(state) if type(state) is Map else ()
    counts = {number: key_count(database_entries(state, number)) for number in numbers}
    return {number: count for number, count in counts.items() if count}


def has_garbage(state: State) -> bool:
    """Return whether any database still has pages of a deleted collection to free."""
    return has_pages_to_free(state) or any(map(has_pages_to_free, other_databases(state).values()))
