"""
Databases 0 to 15. Each is a Map of its own, so that FLUSHDB can drop one in a single step.

The state itself is database 0. One hidden entry in it holds databases 1 to 15, omitting empty ones.
Each of these 15 has a *tag*, a short string that no client can send. A command for one of them
carries the tag as its last argument. Where keys of several databases are mixed, each key goes by
its *stored name*, which is the tag followed by the key. The functions that implement commands see
only plain keys.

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
"""The prefix of a database's tag. The database's number follows in two digits."""
TAGS = ("", *(f"{TAG}{number:02}" for number in DATABASES[1:]))
"""The tag of each database, by its number. Database 0 has the empty one."""
FLUSHALL = "FLUSHALL"
"""The name of the command that clears every database, whichever one it is sent to."""

_NUMBERS = {TAGS[number]: number for number in DATABASES[1:]}
TAG_LENGTH = len(TAGS[1])
_EMPTY: Entries = Map()


class Flushed(NamedTuple):
    """The changes made by a series of requests that includes FLUSHDB or FLUSHALL."""

    databases: frozenset[int]
    """The numbers of the databases that were cleared."""
    names: tuple[str, ...]
    """
    The keys that may have been written, and the locks that have survived the flush.

    Each key has the prefix that identifies its database: see :func:`stored_name`.
    """


def tagged(command: Command, database: int) -> Command:
    """Return *command* with the tag of *database* appended. The tag must stay the last word."""
    return (*command, TAGS[database]) if database else command


def untagged(command: Command) -> tuple[Command, int]:
    """Return *command* without its tag, and the number of the command's database."""
    database = _NUMBERS.get(command[-1], 0) if len(command[-1]) == TAG_LENGTH else 0
    return (command[:-1], database) if database else (command, 0)


def runs_of(commands: Sequence[Command]) -> Iterator[tuple[int, list[Command]]]:
    """
    Split *commands* into series of consecutive commands for the same database.

    For each series, yield the database's number and the commands. The last argument that named the
    database (the tag) is removed from each command.
    """
    numbers: Iterator[Any] = map(_NUMBERS.get, map(itemgetter(-1), commands), repeat(0))
    for database, pairs in groupby(zip(commands, numbers, strict=True), itemgetter(1)):
        bare = itemgetter(slice(-1 if database else None))
        yield database, [*map(bare, map(itemgetter(0), pairs))]


def stored_name(database: int, key: str) -> str:
    """Return a name that is unique across databases: a prefix for *database*, then *key*."""
    return TAGS[database] + key


def split_name(name: str) -> tuple[int, str]:
    """
    Return the number of the database that *name* belongs to, and the key without its prefix.

    A name without a database's prefix belongs to database 0. This is the inverse of
    :func:`stored_name`.
    """
    database = _NUMBERS.get(name[:TAG_LENGTH], 0)
    return (database, name[TAG_LENGTH:]) if database else (0, name)


def others_in(state: State) -> Entries:
    """Return a Map of the databases in *state* other than 0. Its keys are ``"1"``, ``"2"``, etc."""
    entry = state.get(OTHERS) if type(state) is Map else None
    return entry[0] if type(entry) is tuple and entry and type(entry[0]) is Map else _EMPTY


def databases_in(state: State) -> list[int]:
    """Return 0, and the other databases that have entries in *state*, in order."""
    return [0, *sorted(map(int, others_in(state)))]


def entries_of(state: State, database: int) -> Entries:
    """
    Return the entries of *database*.

    Those of database 0 include the hidden entry that holds the other databases.
    """
    return others_in(state).get(str(database), _EMPTY) if database else by_key(state)


def only(state: State, database: int) -> Entries:
    """Return the entries of *database*, without the hidden entry that holds databases 1 to 15."""
    entries = entries_of(state, database)
    return entries.delete(OTHERS) if others_in(entries) else entries


def with_databases(state: Entries, changed: Mapping[int, Entries]) -> Entries:
    """
    Return *state* with some of its databases replaced.

    *changed* maps the number of a database to its new entries. It must not contain database 0.
    """
    others = dict(others_in(state).items()) | {str(at): one for at, one in changed.items()}
    left = Map({number: entries for number, entries in others.items() if entries})
    return state.set(OTHERS, (left, HIDDEN)) if left else only(state, 0)


def key_counts(state: State) -> dict[int, int]:
    """Return the number of keys in each non-empty database; ``{}`` if *state* is not a Map."""
    numbers = databases_in(state) if type(state) is Map else ()
    return {number: count for number in numbers if (count := key_count(entries_of(state, number)))}


def has_garbage(state: State) -> bool:
    """Tell whether any database still has tree nodes (pages) of a deleted collection to free."""
    return has_pages_to_free(state) or any(map(has_pages_to_free, others_in(state).values()))
