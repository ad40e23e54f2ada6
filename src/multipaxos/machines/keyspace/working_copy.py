"""
A working copy of a state's entries. Commands make their changes in this copy.

The state is an immutable Map from keys to entries. An entry is a value with an optional expiry:
see :mod:`.entries`.
"""

from collections.abc import Callable
from typing import Any

from multipaxos.machines.keyspace.cost import cost_to_store
from multipaxos.machines.keyspace.entries import (
    Entries,
    Entry,
    value_at_time,
)
from multipaxos.machines.keyspace.legacy_cost_limits import CommandCostMeter
from multipaxos.machines.keyspace.pages import HIDDEN_ENTRY_EXPIRY
from multipaxos.machines.keyspace.version_features import VersionFeatures
from multipaxos.machines.packed_text import StoredText


class WorkingCopy(CommandCostMeter):
    """A private copy of a state's entries. The copying is put off until the first write."""

    time: int
    """The time at which the commands run, in microseconds of the clock that all servers share."""
    features: VersionFeatures
    """The text conversions, limits and feature flags of the state machine's running version."""
    growth_bytes = 0
    """By how many bytes the state has grown so far; negative if it has shrunk."""
    peak_growth_bytes = 0
    """The highest value that ``growth_bytes`` has had."""
    new_change_marker: object = None
    """
    A marker that shows that a write may have changed an expiry or dropped a large value.

    It is None at first, and each such write sets it to a new ``object()``. When the server sees a
    new marker, it examines the written keys for new expiries and freed memory: see
    :attr:`SizedState.change_marker`.
    """
    undo_log: list[tuple[str, Entry]] | None = None
    """The key and the old entry of each write. None while writes are not recorded."""
    written_keys: list[str]
    """
    The keys that were written, for WATCH. A write counts even if it leaves the value the same.

    Each key has the prefix of its database.
    """
    _original_entries: Entries
    """The entries as they were before the first write."""
    _entries: Any
    """The current entries: an immutable Map, or ``_mutable_entries`` while writes go there."""
    _mutable_entries: Any = None
    """
    The latest mutable copy of the entries; None until the first write.

    If it is not ``_entries``, it is out of date, and the next write makes a new copy.
    """

    def entry(self, key: str) -> Entry:
        """Return what is stored for *key*, even if it has expired."""
        entry: Entry = self._entries.get(key)
        return entry

    def raw_value(self, key: str) -> StoredText | None:
        """
        Return the text that is stored for *key*; None if the key is missing or has expired.

        The result is the value of a Redis string, which may be packed, or the header of a
        collection (such as a hash). A collection's elements are in a tree, whose nodes are entries
        too.
        """
        entry = self._entries.get(key)
        if type(entry) is tuple:  # Only such an entry can have an expiry.
            return value_at_time(self.time, entry)
        return entry  # type: ignore[no-any-return]

    def checkpoint(self) -> Callable[[], None]:
        """
        Return a function that rolls this working copy back to its current contents.

        The rollback also restores ``total_cost``, the estimated running time of the commands.
        """
        self._freeze_entries()
        attributes = vars(self).copy()
        # That copy shares the list of written keys, which later writes extend.
        written_count = len(self.written_keys)

        def roll_back() -> None:
            self.__dict__ = attributes
            del self.written_keys[written_count:]

        return roll_back

    def _put(self, key: str, old: Entry, entry: Entry, growth_bytes: int) -> None:
        """Replace the *old* entry of *key* with *entry*, or delete the key if *entry* is None."""
        entries = self._entries
        if self.undo_log is not None:
            self.undo_log.append((key, old))
        if entries is not self._mutable_entries:
            # This is the first write since the entries were frozen.
            entries = self._entries = self._mutable_entries = entries.mutate()
        if entry is None:
            del entries[key]
        else:
            entries[key] = entry
        if growth_bytes:
            self.growth_bytes += growth_bytes
            if self.growth_bytes > self.peak_growth_bytes:  # noqa: PLR1730 - max() takes three times as long
                self.peak_growth_bytes = self.growth_bytes
            if growth_bytes > self.features.large_value_bytes:
                self._charge_for_large_entry(entry)

    def _charge_for_large_entry(self, entry: Entry) -> None:
        """Add the estimated time for storing a long value."""
        # A collection's tree accounts for its own nodes. Their entries count as expired.
        value = value_at_time(HIDDEN_ENTRY_EXPIRY, entry)
        self.add_cost(cost_to_store(value or ""))

    def _freeze_entries(self) -> Entries:
        """Return the current entries as an immutable Map, which later writes leave unchanged."""
        if self._entries is self._mutable_entries:
            self._entries = self._mutable_entries.finish()
        return self._entries  # type: ignore[no-any-return]
