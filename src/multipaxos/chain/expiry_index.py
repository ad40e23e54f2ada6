"""
An in-memory index of keys by expiry time, with which a server finds the keys to remove.

Each database is indexed separately, so that FLUSHDB drops its entries at once. Instead of having a
TTL, a key may be attached to a lease key, as in etcd, and then expires together with that key.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import islice, takewhile
from operator import itemgetter
from typing import Self, TypeAlias

from multipaxos.machines.keyspace.databases import FlushChanges, split_qualified_key
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.keyspace.sorted_set import SortedSet
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import KeyExpiry, State, StateMachine

_Item: TypeAlias = tuple[int, str]
"""An expiry time and its key. A plain tuple is the quickest to build and compare."""
_time_of = itemgetter(0)
_key_of = itemgetter(1)


@dataclass(slots=True)
class _DatabaseExpiries:
    """The expiry times of one database."""

    by_key: dict[str, int] = field(default_factory=dict)
    in_order: SortedSet[_Item] = field(default_factory=SortedSet)

    def sort(self) -> None:
        items = [(expiry, key) for key, expiry in self.by_key.items()]
        # Pairs compare slowly if many have the same time, as after a bulk load. Two stable sorts
        # give the same order.
        items.sort(key=_key_of)
        items.sort(key=_time_of)
        self.in_order = SortedSet(items)

    def add(self, key: str, expiry: int) -> None:
        self.by_key[key] = expiry
        self.in_order.add((expiry, key))

    def discard(self, key: str) -> None:
        if key in self.by_key:
            self.in_order.discard((self.by_key.pop(key), key))

    def expired_by(self, time: int) -> Iterator[_Item]:
        return takewhile(lambda item: _time_of(item) <= time, self.in_order)


@dataclass(slots=True)
class ExpiryIndex:
    """An index of the keys that expire. Keys are qualified: they include their database prefix."""

    databases: defaultdict[int, _DatabaseExpiries] = field(
        default_factory=lambda: defaultdict(_DatabaseExpiries)
    )
    """The expiry times of the keys, by the number of their database."""
    earliest_time: int | None = None
    """The earliest of all expiry times; None if no key expires."""
    earliest_key: str = ""
    """The key that expires at ``earliest_time``."""
    attached_to: dict[str, str] = field(default_factory=dict)
    """The lease key of each attached key."""
    lease_keys: set[str] = field(default_factory=set)
    """All lease keys. Some may no longer have any attached key."""

    @classmethod
    def from_state(cls, machine: StateMachine, state: State) -> Self:
        """Return the index of a whole *state*."""
        index = cls()
        # machine.ends() pairs each expiring key with its expiry time or its lease key.
        times = index._record_attachments(machine.ends(state))
        for key, expiry in times.items():
            database, _ = split_qualified_key(key)
            index.databases[database].by_key[key] = expiry
        for expiries in index.databases.values():
            expiries.sort()
        index._record_times(keys=(), times={})  # This only finds the earliest expiry.
        return index

    def copy(self) -> Self:
        """Return a copy that another thread can update while this index is still being read."""
        databases = defaultdict[int, _DatabaseExpiries](_DatabaseExpiries)
        for number, expiries in self.databases.items():
            databases[number] = _DatabaseExpiries(expiries.by_key.copy(), expiries.in_order.copy())
        return replace(
            self,
            databases=databases,
            attached_to={**self.attached_to},
            lease_keys={*self.lease_keys},
        )

    def update_keys(
        self, machine: StateMachine, state: State, keys: Collection[str] | FlushChanges
    ) -> None:
        """Reindex *keys*, whose expiry may have changed in the link that produced *state*."""
        if isinstance(keys, FlushChanges):
            for database in keys.databases:
                self.databases.pop(database, None)
            detached = [
                key for key in self.attached_to if split_qualified_key(key)[0] in keys.databases
            ]
            keys = (*keys.qualified_keys, *detached)
        expiries = machine.ends(state, keys)
        if self.lease_keys and (orphans := self._detach(state, keys)):
            expiries = (*expiries, *machine.ends(state, orphans))
        if expiries or self.earliest_time is not None:
            self._record_times(keys, self._record_attachments(expiries))

    def expired_keys(self, time: int, at_most: int) -> list[str]:
        """Return the first keys that have expired by *time*. Only a link removes them."""
        due = [
            item
            for expiries in self.databases.values()
            for item in islice(expiries.expired_by(time), at_most)
        ]
        return [key for _time, key in sorted(due)[:at_most]]

    def _detach(self, state: State, keys: Collection[str]) -> list[str]:
        """Detach *keys*. Also detach, and return, the keys whose lease key was just deleted."""
        for key in keys:
            self.attached_to.pop(key, None)
        remaining = flatten_databases(state) if isinstance(state, Map) else ()
        deleted = {key for key in keys if key in self.lease_keys and key not in remaining}
        self.lease_keys -= deleted
        if not deleted:
            return []
        orphans = [key for key, lease_key in self.attached_to.items() if lease_key in deleted]
        for key in orphans:
            del self.attached_to[key]
        return orphans

    def _record_attachments(self, expiries: Iterable[KeyExpiry]) -> dict[str, int]:
        """Record the attached keys among *expiries*, and return the other keys' expiry times."""
        times = {}
        for expiry, key in expiries:
            if isinstance(expiry, str):
                self.attached_to[key] = expiry
                self.lease_keys.add(expiry)
            else:
                times[key] = expiry
        return times

    def _record_times(self, keys: Iterable[str], times: dict[str, int]) -> None:
        """Index *times*, remove the other *keys* from the index, and find the earliest expiry."""
        for key in keys:
            if key not in times:
                self.databases[split_qualified_key(key)[0]].discard(key)
        for key, expiry in times.items():
            expiries = self.databases[split_qualified_key(key)[0]]
            if expiries.by_key.get(key) != expiry:
                expiries.discard(key)
                expiries.add(key, expiry)
        # The first item of a database's first bucket is its earliest.
        earliest_items = [
            expiries.in_order.first for expiries in self.databases.values() if expiries.in_order
        ]
        self.earliest_time, self.earliest_key = min(earliest_items, default=(None, ""))
