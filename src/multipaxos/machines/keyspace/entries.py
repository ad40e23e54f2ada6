"""
How a key's value is stored: as a text, or together with its expiry in the chain's time.

Only the keyspace and the servers look inside an entry. Commands pass an expiry on as a whole.
"""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from immutables import Map

from multipaxos.machines.keyspace.lock_records import HELD

INTEGER_MAX = 2**63 - 1
MILLISECOND = 1000
SECOND = 1000 * MILLISECOND
TIME_MAX = INTEGER_MAX // 4
"""The maximum time to live, about 73,000 years."""
TIED = INTEGER_MAX
"""The end of a tied key. It has none of its own: servers remove it after its anchor."""
NO_KEY, NO_END = -2, -1
"""The time to live reported for a missing key, and for one without an expiry."""

Expiry: TypeAlias = tuple[()] | tuple[int] | tuple[int, int | str]
"""
Nothing, or an *end* in microseconds of the chain.

A second item is the same time as a client gave it, in Unix milliseconds. If the end is
:data:`TIED`, it is the *anchor*: the key that this one expires with.
"""
Entry: TypeAlias = str | tuple[Any, ...] | None
"""
A text, or a tuple of the text and its expiry; None for a missing key.

A *stamp* follows in a tuple of its own. The end before it is :data:`TIED` if there is no expiry.
"""
Entries: TypeAlias = Map[str, Any]
"""The :data:`Entry` of each key."""


class Span(NamedTuple):
    """The time until an expiry, and its *moment* in Unix milliseconds if a client gave that."""

    microseconds: int
    moment: int | None = None


def by_key(state: Any) -> Entries:
    """Return the entries of a *state*. A register's only value has the empty key."""
    if type(state) is Map:
        return state
    return Map() if state is None else Map({"": state})


def text_at(time: int, entry: Entry) -> str | None:
    """Return the value of *entry* at *time*; None if it has expired."""
    if isinstance(entry, tuple):
        return entry[0] if time < entry[1] else None
    return entry


def expiry_of(entry: Entry) -> Expiry:
    """Return the expiry of *entry*."""
    if type(entry) is not tuple:
        return ()
    expiry = entry[1:-1] if type(entry[-1]) is tuple else entry[1:]
    return () if expiry == (TIED,) else expiry


def is_held(entry: object) -> bool:
    """Tell whether *entry* looks like a key that a recipe holds."""
    text = entry[0] if type(entry) is tuple and entry else None
    return type(text) is str and text.startswith(HELD)


def stamp_of(entry: Entry) -> str | None:
    """Return the stamp of *entry*, if it has one."""
    return entry[-1][0] if isinstance(entry, tuple) and isinstance(entry[-1], tuple) else None


def due(find: Callable[[str], Entry], entry: Entry) -> int | str | None:
    """Return the end of *entry*, if any; for a tied one, its anchor, or 0 once that is gone."""
    match expiry_of(entry):
        case (_, str(anchor)):
            return 0 if find(anchor) is None else anchor
        case (end, *_):
            return end
        case _:
            return None
