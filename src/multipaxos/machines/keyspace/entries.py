"""
How a key's value is stored: by itself, or in a tuple with its expiry and its stamp.

Entries are in users' state files and backups, so these shapes can never change::

    None                            the key is missing
    value                           it never expires
    (value, time)                   it expires at that time
    (value, time, unix_ms)          the same, if the client gave the absolute time unix_ms
    (value, ATTACHED, lease_key)    it expires when that other key does, as in etcd
    (value, ..., (stamp,))          any of the three tuples above, with a stamp
    (value, ATTACHED, (stamp,))     it has a stamp, and never expires

So every tuple has the value first, and second a time at which the value is gone. Hot paths read
those two directly. Other code uses the functions here.

An *expiry* is what stands between the value and the stamp. A *stamp* is a random version id that
lasts until the key is next written. Times are in microseconds, but are not Unix times: they come
from a clock that all servers share through the replicated log.
"""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from multipaxos.machines.keyspace.recipe_formats import HELD_PREFIX
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import StoredText

INTEGER_MAX = 2**63 - 1
MILLISECOND = 1000
SECOND = 1000 * MILLISECOND
TTL_MICROSECONDS_MAX = INTEGER_MAX // 4
"""The maximum time to live in microseconds, about 73,000 years."""
ATTACHED = INTEGER_MAX
"""
A time that the clock never reaches, for a tuple whose key has no expiry time of its own.

Servers remove an attached key once its lease key is gone.
"""
TTL_NO_KEY = -2
"""The time to live that TTL reports for a missing key."""
TTL_NO_EXPIRY = -1
"""The time to live that TTL reports for a key without an expiry."""

Expiry: TypeAlias = tuple[()] | tuple[int] | tuple[int, int | str]
"""``()`` for never, ``(time,)``, ``(time, unix_ms)`` or ``(ATTACHED, lease_key)``."""
Entry: TypeAlias = StoredText | tuple[Any, ...] | None
"""What is stored for a key, in one of the shapes above."""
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


# ------------------------------------------------------------------------------------------ entries


def make_entry(value: StoredText | None, expiry: Expiry) -> Entry:
    """Return the entry for *value* and *expiry*, without a stamp."""
    return (value, *expiry) if expiry else value


def make_stamped_entry(value: StoredText | None, expiry: Expiry, stamp: str) -> Entry:
    """Return the entry for *value*, *expiry* and *stamp*."""
    return (value, *(expiry or (ATTACHED,)), (stamp,))


def value_at_time(time: int, entry: Entry) -> StoredText | None:
    """Return the value of *entry* at *time*, which may be packed; None if it has expired."""
    if isinstance(entry, tuple):
        return entry[0] if time < entry[1] else None
    return entry


def expiry_of(entry: Entry) -> Expiry:
    """Return the expiry of *entry*, even if it has passed."""
    if type(entry) is not tuple:
        return ()
    has_stamp = type(entry[-1]) is tuple
    expiry = entry[1:-1] if has_stamp else entry[1:]
    return () if expiry == (ATTACHED,) else expiry


def stamp_of(entry: Entry) -> str | None:
    """Return the stamp of *entry*, if it has one."""
    if isinstance(entry, tuple) and isinstance(entry[-1], tuple):
        stamp: str = entry[-1][0]
        return stamp
    return None


def is_held_lock(entry: object) -> bool:
    """Return whether *entry* looks like a lock (or similar) that is held via our client library."""
    value = entry[0] if type(entry) is tuple and entry else None
    return type(value) is str and value.startswith(HELD_PREFIX)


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


# ----------------------------------------------------------------------------------------- expiries


def attached_to(lease_key: str) -> Expiry:
    """Return the expiry of a key that expires when *lease_key* does."""
    return ATTACHED, lease_key


def has_own_time(expiry: Expiry) -> bool:
    """Return whether *expiry* is a time, and neither "never" nor an attachment to another key."""
    return expiry[:1] not in ((), (ATTACHED,))
