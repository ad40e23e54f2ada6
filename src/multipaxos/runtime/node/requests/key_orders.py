"""Keeps the order of the keys for each database in which a client has listed keys."""

from collections import deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from itertools import chain
from math import inf

from multipaxos.chain.effects import AppliedCommands, Changes
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.chunking import CHUNK_ITEMS
from multipaxos.machines.keyspace.databases import (
    DATABASE_MARKER,
    DATABASE_PREFIXES,
    database_entries,
)
from multipaxos.machines.keyspace.incremental_scan import KEYS_PER_STEP, Steps
from multipaxos.machines.keyspace.key_order import KeyOrder
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.version_features import CURRENT_FEATURES
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import State
from multipaxos.runtime.node.change_log import ChangeLog

UPDATES_PER_STEP = 25
"""An update takes microseconds, but a millisecond among long binary keys."""
EXPIRED_KEYS_MAX = 1000
"""While more keys than this await their removal, a count visits the keys that it counts."""


@dataclass(slots=True, eq=False)
class _Database:
    number: int
    order: KeyOrder | None = None
    """None while it is being built."""
    dirty_keys: deque[str] = field(default_factory=deque)
    """The qualified keys that may have been added or removed since *order* was last updated."""
    cancel_job: Callable[[], None] | None = None
    """Cancels the job that builds or updates *order*; None if no such job runs."""

    @property
    def is_nearly_current(self) -> bool:
        """Whether a listing is quicker if it updates *order* first than if it scans all keys."""
        return self.order is not None and len(self.dirty_keys) <= CHUNK_ITEMS


class KeyOrders:
    """
    The indexes for listings. The first listing of a database starts to build its index.

    All work on an index is done in time slices. A listing scans all keys while the index is not
    ready. The building gives way to it, so it is never much slower than without an index.

    An index differs from the state only in its dirty keys. That holds because a link changes only
    the keys that it names, unless it flushes. The index is dropped at any other change: a flush of
    its database, or a catch-up.
    """

    def __init__(
        self, replica: BaseReplicatedValue, time_slicer: TimeSlicer, change_log: ChangeLog
    ) -> None:
        """Follow *replica* through its *change_log*. *time_slicer* builds and updates indexes."""
        self._replica = replica
        self._time_slicer = time_slicer
        self._change_log = change_log
        self._databases: dict[int, _Database] = {}
        self._state: State = None
        """The state up to which the dirty keys are known."""

    def current(self, numbers: Collection[int]) -> Steps[dict[int, KeyOrder]]:
        """Return copies of those indexes that are ready, for the state when the last step ends."""
        while True:
            if self._state is not self._replica.snapshot.value:
                self.close()
            databases = [self._databases.get(number) or self._begin(number) for number in numbers]
            ready = [database for database in databases if database.is_nearly_current]
            for database in ready:
                self._update_some(database)
            if not any(database.dirty_keys for database in ready):
                break
            yield
        expired = self._replica.keys_to_remove(EXPIRED_KEYS_MAX)
        return {
            each.number: each.order.frozen(expired and _keys_in(each.number, expired))
            for each in ready
            if each.order
        }

    def close(self) -> None:
        """Drop all indexes."""
        for database in [*self._databases.values()]:
            self._drop(database)

    def note_link(self, event: Changes | AppliedCommands, keys: Collection[str] | None) -> None:
        """Mark those of the *keys* that a link has added or removed."""
        if isinstance(event, Changes) or event.before is not self._state:
            self.close()
            return
        self._state = event.after
        if event.after is event.before:
            return
        if keys is None:
            keys = _named_keys(event)
        for database in [*self._databases.values()]:
            if keys is None or database.number in event.flushed_databases:
                self._drop(database)
            else:
                self._mark_dirty(database, event, keys)

    def _mark_dirty(
        self, database: _Database, link: AppliedCommands, keys: Collection[str]
    ) -> None:
        before = database_entries(link.before, database.number)
        after = database_entries(link.after, database.number)
        dirty_keys = database.dirty_keys
        if len(keys) <= CHUNK_ITEMS:
            prefix = DATABASE_PREFIXES[database.number]
            own_keys = _keys_in(database.number, keys)
            dirty_keys += [prefix + key for key in own_keys if (key in before) != (key in after)]
        elif after is not before:
            dirty_keys += keys  # They are too many to look at in one step.
        if len(dirty_keys) > CHUNK_ITEMS + len(after):
            self._drop(database)  # The updates do not keep up, and a new index would cost less.
        elif len(dirty_keys) >= KEYS_PER_STEP and database.cancel_job is None:
            self._start_job(database, self._update(database))

    def _begin(self, number: int) -> _Database:
        if not self._databases:
            self._change_log.key_listeners += (self.note_link,)
            self._state = self._replica.snapshot.value
        database = self._databases[number] = _Database(number)
        self._start_job(database, self._build(database))
        return database

    def _drop(self, database: _Database) -> None:
        if database.cancel_job is not None:
            database.cancel_job()
        del self._databases[database.number]
        if not self._databases:
            self._state = None
            self._change_log.remove_key_listener(self.note_link)

    def _start_job(self, database: _Database, steps: Steps[None]) -> None:
        def on_done(_: None) -> None:
            database.cancel_job = None

        database.cancel_job = self._time_slicer.begin(steps, on_done)

    def _build(self, database: _Database) -> Steps[None]:
        # At time 0, no client's key has expired, and the pages of collections are hidden.
        keyspace = Keyspace(database_entries(self._state, database.number), 0, CURRENT_FEATURES)
        keyspace.cost_max = inf
        keys = yield from keyspace.sort_keys(keyspace.matching_keys("*"))
        database.order = yield from KeyOrder.of_sorted(keys)
        del keyspace, keys  # The old state must not stay alive.
        yield from self._update(database)

    def _update(self, database: _Database) -> Steps[None]:
        while database.dirty_keys:
            self._update_some(database)
            yield

    def _update_some(self, database: _Database) -> None:
        assert database.order is not None, "it has been built"
        entries = database_entries(self._state, database.number)
        count = min(UPDATES_PER_STEP, len(database.dirty_keys))
        for key in _keys_in(database.number, [database.dirty_keys.popleft() for _ in range(count)]):
            database.order.update(key, is_stored=key in entries)


def _named_keys(link: AppliedCommands) -> list[str] | None:
    """Return the keys that the commands of *link* name; None if they may be too many."""
    if sum(map(len, link.commands)) > CHUNK_ITEMS:
        return None
    commands = chain.from_iterable(map(commands_of, link.commands))
    return [*chain.from_iterable(map(link.machine.keys, commands))]


def _keys_in(database: int, qualified_keys: Iterable[str]) -> list[str]:
    """Return those of the *qualified_keys* that belong to *database*, without its prefix."""
    if database == 0:
        return [key for key in qualified_keys if not key.startswith(DATABASE_MARKER)]
    prefix = DATABASE_PREFIXES[database]
    return [key.removeprefix(prefix) for key in qualified_keys if key.startswith(prefix)]
