"""
The keys of one database in the order of their bytes, so that a listing costs what it returns.

This index stands beside the state. No server replicates or stores it, and a server builds it only
once it is asked for a listing. So the commands in a link never use it: all servers must compute the
same cost for them.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Self

from multipaxos.machines.keyspace.incremental_scan import KEYS_SORTED_PER_STEP, Steps
from multipaxos.machines.keyspace.recipe_formats import RESERVATION_SUFFIX
from multipaxos.machines.keyspace.sorted_set import SortedSet
from multipaxos.machines.texts import as_escaped, as_latin1, is_plain_ascii

_BELOW_ALL_BYTES = "\0"
_ABOVE_ALL_BYTES = "\u0100"


class KeyRange(NamedTuple):
    """The keys from *start* up to, but without, *stop*. Both have one character for each byte."""

    start: str
    stop: str

    @classmethod
    def with_prefix(cls, prefix: str) -> Self:
        """Return the range of the keys that begin with *prefix*."""
        return cls(prefix, prefix + _ABOVE_ALL_BYTES)

    def includes(self, stored_key: str) -> bool:
        """Return whether *stored_key* is in the range."""
        return self.start <= as_latin1(stored_key) < self.stop

    def after(self, key: str, *, reverse: bool) -> Self:
        """Return the part of the range that follows *key*, or precedes it if *reverse*."""
        if reverse:
            return self._replace(stop=min(self.stop, key))
        return self._replace(start=max(self.start, key + _BELOW_ALL_BYTES))


@dataclass(slots=True)
class KeyOrder:
    """The keys of the clients, as they are stored. Expired keys stay until a link removes them."""

    keys: SortedSet[str] = field(default_factory=SortedSet)
    reservations: SortedSet[str] = field(default_factory=SortedSet)
    """Those of the *keys* that look like an atomic function's reservation, and do not count."""
    maybe_expired: Collection[str] | None = None
    """Some keys, among them all of the *keys* that have expired; None if those are not known."""

    @classmethod
    def of_sorted(cls, keys: Sequence[str]) -> Steps[Self]:
        """Return the order of *keys*, which are sorted already."""
        order = cls()
        for start in range(0, len(keys), KEYS_SORTED_PER_STEP):
            batch = keys[start : start + KEYS_SORTED_PER_STEP]
            order.keys.extend(batch)
            order.reservations.extend([*filter(is_reservation, batch)])
            yield
        return order

    def update(self, key: str, *, is_stored: bool) -> None:
        """Add or remove *key*."""
        # An ASCII key compares with any stored key as their bytes do, and converting is slow.
        sort_key = None if is_plain_ascii(key) else as_latin1
        change = SortedSet.add if is_stored else SortedSet.discard
        change(self.keys, key, sort_key)
        if is_reservation(key):
            change(self.reservations, key, sort_key)

    def frozen(self, maybe_expired: Collection[str] | None) -> Self:
        """Return a copy for one read, which later updates leave as it is."""
        return type(self)(self.keys.copy(), self.reservations.copy(), maybe_expired)

    def within(self, key_range: KeyRange, *, reverse: bool = False) -> Iterator[str]:
        """Yield the keys in *key_range*."""
        return self.keys.between(*key_range, as_latin1, reverse=reverse)

    def count(self, key_range: KeyRange) -> int:
        """Return the number of keys in *key_range*, without reservations."""
        reservation_count = self.reservations.count_between(*key_range, as_latin1)
        return self.keys.count_between(*key_range, as_latin1) - reservation_count


def is_reservation(key: str) -> bool:
    """Return whether *key* is named like the key with which an atomic function reserves another."""
    return as_escaped(key).endswith(RESERVATION_SUFFIX)
