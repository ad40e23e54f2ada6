"""
How a key's value is stored: as a plain string, or in a tuple together with its expiry.

Times are in microseconds, but are not Unix times: they come from a clock that all servers share
through the replicated log. Instead of having an expiry time, a key can be attached to a lease key,
as in etcd. The attached key then expires when its lease key does.

Commands treat an expiry as an opaque value. Only the Keyspace class and the server's own code look
inside an entry.
"""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from multipaxos.machines.keyspace.lock_records import HELD_PREFIX
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import StoredText

INTEGER_MAX = 2**63 - 1
MILLISECOND = 1000
SECOND = 1000 * MILLISECOND
TTL_MICROSECONDS_MAX = INTEGER_MAX // 4
"""The maximum time to live in microseconds, about 73,000 years."""
ATTACHED = INTEGER_MAX
"""
The placeholder for the expiry time of a key that is attached to a lease key.

The clock never reaches this time. Servers remove the attached key once the lease key is gone.
"""
TTL_NO_KEY = -2
"""The time to live that TTL reports for a missing key."""
TTL_NO_EXPIRY = -1
"""The time to live that TTL reports for a key without an expiry."""

Expiry: TypeAlias = tuple[()] | tuple[int] | tuple[int, int | str]
"""
A key's expiry: the empty tuple for never, or else a tuple that begins with the expiry time.

If a client gave an absolute time, the second item is that time in Unix milliseconds. If the first
item is :data:`ATTACHED`, the second item is the name of the lease key.
"""
Entry: TypeAlias = StoredText | tuple[Any, ...] | None
"""
What is stored for a key: ``text``, or ``(text, *expiry)`` if the key has an :data:`Expiry`.

None stands for a missing key.

A key may also have a *stamp*, a random version id that lasts until the key is next written. Its
entry is then ``(text, *expiry, (stamp,))``. If a key has a stamp but never expires, its entry is
``(text, ATTACHED, (stamp,))``, where :data:`ATTACHED` serves as a time that is never reached.
"""
Entries: TypeAlias = Map[str, Any]
"""The :data:`Entry` of each key."""


class TimeToLive(NamedTuple):
    """A time to live, as a command's argument gives it."""

    microseconds: int
    """The time from now until the expiry."""
    unix_ms: int | None = None
    """The expiry in Unix milliseconds, if the client gave an absolute time."""


def as_entries(state: Any) -> Entries:
    """
    Return *state* as a Map from keys to entries.

    If *state* is a single value and not a Map, the result has that value under the key ``""``.
    """
    if type(state) is Map:
        return state
    return Map() if state is None else Map({"": state})


def value_at_time(time: int, entry: Entry) -> StoredText | None:
    """Return the value of *entry* at *time*, which may be packed; None if it has expired."""
    if isinstance(entry, tuple):
        return entry[0] if time < entry[1] else None
    return entry


def expiry_of(entry: Entry) -> Expiry:
    """Return the expiry of *entry*."""
    if type(entry) is not tuple:
        return ()
    expiry = entry[1:-1] if type(entry[-1]) is tuple else entry[1:]
    return () if expiry == (ATTACHED,) else expiry


def is_held_lock(entry: object) -> bool:
    """Return whether *entry* looks like a lock (or similar) that is held via our client library."""
    text = entry[0] if type(entry) is tuple and entry else None
    return type(text) is str and text.startswith(HELD_PREFIX)


def stamp_of(entry: Entry) -> str | None:
    """Return the stamp (the version id) of *entry*, if it has one."""
    if isinstance(entry, tuple) and isinstance(entry[-1], tuple):
        stamp: str = entry[-1][0]
        return stamp
    return None


def expiry_time_or_lease_key(get_entry: Callable[[str], Entry], entry: Entry) -> int | str | None:
    """
    Return the time at which *entry* expires; None if it never does.

    For an entry that is attached to a lease key, return the name of the lease key, or 0 if that key
    is gone. *get_entry* looks up the entry of a key.
    """
    match expiry_of(entry):
        case (_, str(lease_key)):
            return 0 if get_entry(lease_key) is None else lease_key
        case (expires_at, *_):
            return expires_at
        case _:
            return None
