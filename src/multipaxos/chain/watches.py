"""
WATCH: the proposer of a transaction decides whether a watched key was written before it.

A transaction carries its watched keys, and a link up to which the client's server has seen them
unwritten. A proposer knows all links before its own, so it checks the rest. If a key was written,
or its history does not reach back far enough, it proposes a transaction that does nothing instead.
A value is only ever chosen for the link number that it was proposed for, so the check still holds
when it is chosen, as linearizability requires. Otherwise, the next proposer checks again.

The history has only the writes that give a key a value. A key that is deleted, flushed or expired
stays missing until such a write. So the transaction also checks, when it is applied, that as many
of its keys exist as at the time of WATCH.

Unlike in Redis, a BITFIELD that fails on a missing key may count as a write to that key.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeAlias

from multipaxos.chain.links import Update
from multipaxos.machines.requests import aborted_transaction, watch_condition
from multipaxos.machines.state_machine import StateMachine

RECENT_KEYS_MAX = 32 * 1024
"""The history reaches back over at least this many different keys that were written."""
WATCHED_KEYS_MAX = 64 * 1024
"""The history reaches back without limit for this many of the most recently watched keys."""

IsUnwritten: TypeAlias = Callable[[int, Sequence[str]], bool]
"""Returns whether none of the keys was written between the given link and the proposed link."""


@dataclass(slots=True)
class WriteHistory:
    """
    Records for each key a link after which it was not written. It is never saved or sent.

    Keys are stored as hashes, so that long keys take no extra memory. A collision of the 64 bits
    could abort a transaction needlessly, but could never let a conflicting transaction commit.
    """

    forgotten_until: int
    """Any key that is in none of the tables may have been written up to this link."""
    _newer: dict[int, int] = field(default_factory=dict)
    """The last link that wrote each key. Once this table is full, it replaces the older one."""
    _older: dict[int, int] = field(default_factory=dict)
    _older_until: int = 0
    """The last link that the older table covers."""
    _watched: OrderedDict[int, int] = field(default_factory=OrderedDict)
    """For each watched key, its last write that the other two tables no longer hold."""

    def record(self, link: int, names: Collection[str] | None) -> None:
        """Record that *link* has written the keys *names*; None means any key."""
        if names is None:
            self.skip_to(link)
            return
        hashes: Iterable[int] = map(hash, names)
        if len(names) > RECENT_KEYS_MAX:
            # The table would grow too large, so record only the watched keys.
            hashes = self._watched.keys() & hashes
            self.forgotten_until = link
        self._newer.update(dict.fromkeys(hashes, link))
        if len(self._newer) >= RECENT_KEYS_MAX:
            for key in self._watched.keys() & self._older.keys():
                self._watched[key] = max(self._watched[key], self._older[key])
            self.forgotten_until = max(self.forgotten_until, self._older_until)
            self._older = self._newer
            self._older_until = link
            self._newer = {}

    def skip_to(self, link: int) -> None:
        """Note that any key may have been written up to *link*, as after a snapshot."""
        self._newer = {}
        self._older = {}
        self.forgotten_until = link
        self._watched = OrderedDict.fromkeys(self._watched, link)

    def watch(self, names: Iterable[str]) -> None:
        """Never forget when these keys were written, however long a client watches them."""
        for name in names:
            self._watched[hash(name)] = self.last_written(name)
            self._watched.move_to_end(hash(name))
        while len(self._watched) > WATCHED_KEYS_MAX:
            self._watched.popitem(last=False)

    def last_written(self, name: str) -> int:
        """Return the last link that wrote the key *name*, or a later one if that is forgotten."""
        key = hash(name)
        recent = self._newer.get(key, self._older.get(key, -1))
        return max(recent, self._watched.get(key, self.forgotten_until))


def abort_watch_conflicts(
    updates: Iterable[Update], is_unwritten: IsUnwritten, machine: StateMachine
) -> list[Update]:
    """
    Return the *updates* of a link, with each conflicting transaction aborted.

    A transaction is left out if an earlier update of the link names one of its watched keys, since
    only the next link will know whether that was a write. The oldest update is never left out.
    """
    selected: list[Update] = []
    touched_keys: set[str] = set()
    examined_count = 0
    for update in updates:
        watch = watch_condition(machine, update.command)
        if watch is None:
            selected.append(update)
        elif not is_unwritten(*watch):
            selected.append(replace(update, command=aborted_transaction()))
        else:
            keys = machine.keys_of_all([earlier.command for earlier in selected[examined_count:]])
            if keys is None:
                continue  # An earlier update may change any key.
            touched_keys.update(keys)
            examined_count = len(selected)
            if touched_keys.isdisjoint(watch.keys):
                selected.append(update)
    return selected
