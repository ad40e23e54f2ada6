"""Records how keys change in a simulated cluster, for the programs that watch those keys."""

from bisect import bisect_left
from collections.abc import Callable
from itertools import chain, pairwise
from math import inf
from typing import Any

from multipaxos.chain.links import Updates
from multipaxos.client.watching import Change
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.machines.commands.locks import wakeup_notifications
from multipaxos.machines.keyspace.entries import value_at_time
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command, State


class SimulatedChangeFeed:
    """
    Collects key changes from the replicated log, for the simulated programs that watch keys.

    The simulator's invariant checkers keep their own copy of that log. Whenever a server of
    *cluster* saves to its disk, the feed reads any new entries from that copy.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        cluster.watch(self)
        self.changes: list[Change] = []
        """All changes so far. A change with the flag ``missed`` marks a restore or a recovery."""
        self.listeners: dict[Callable[[], None], None] = {}
        """The functions to call at the next change, as an ordered set."""
        self.observers: list[Callable[[State, State, list[str]], None]] = []
        """The functions to call with the states before and after a write, and its changed keys."""
        self.chain_replaced_at = -inf
        """The virtual time of the last restore or recovery."""
        self.erased_at = -inf
        """The last time that keys were erased: by a restore, a recovery or FLUSHDB."""
        self._next_link = 0

    @property
    def state(self) -> Map[str, State]:
        """The store's contents after the newest committed entry of the replicated log."""
        # The checkers' reference model has a snapshot for each prefix of the log.
        state: Map[str, State] = self.cluster.invariants.applied.model.prefixes[-1].value
        return state

    @property
    def string_values(self) -> dict[str, str | None]:
        """The value of each key after the newest committed entry of the replicated log."""
        return _string_values(self.state)

    def read(self, state: State, *command: str) -> Any:
        """Return the result of the read *command* in *state*, as if no key had expired."""
        _, result = self.cluster.invariants.applied.model.machine.at(0).apply(state, command)
        return result

    def first_change_index(self, link: int) -> int:
        """Return the index in :attr:`changes` of the first change from log entry *link* onward."""
        return bisect_left(self.changes, link, key=lambda change: change.link)

    def saved(self, _outbox: object) -> None:
        """
        Collect new changes after a server has saved to its disk.

        The collection is scheduled as a separate event, because the invariant checkers must first
        update their copy of the replicated log, from which the changes are read.
        """
        self.cluster.time.call_at(self.cluster.time.now, self._catch_up)

    def _catch_up(self) -> None:
        invariants = self.cluster.invariants
        count = len(self.changes)
        model = invariants.applied.model
        if model.first_link > self._next_link:
            self._next_link = model.first_link
            self.chain_replaced_at = self.erased_at = self.cluster.time.now
            gap = Change(link=model.first_link - 1, index=0, key=None, value=None, missed=True)
            self.changes.append(gap)
        for number in range(self._next_link, model.length):
            link = invariants.chosen[number].value
            after = model.state_before(number + 1)
            if isinstance(link, Updates):  # A log entry with clients' commands.
                if any(update.command[0] == "FLUSHDB" for update in link.updates):
                    self.erased_at = self.cluster.time.now
                for old, new in pairwise((*after.intermediate_states, after.value)):
                    self._record(number, old, new, [update.command for update in link.updates])
        self._next_link = model.length
        if len(self.changes) > count:
            for wake in tuple(self.listeners):
                wake()

    def _record(self, link: int, old: State, new: State, commands: list[Command]) -> None:
        if old is new:
            return
        before = _string_values(old)
        after = _string_values(new)
        keys = sorted(key for key in before | after if before.get(key) != after.get(key))
        for observe in self.observers:
            observe(old, new, keys)
        changed: list[tuple[str | None, State]] = [(key, after.get(key)) for key in keys]
        for command in chain.from_iterable(map(commands_of, commands)):
            if command[0] in ("RELEASE", "UNLOCK"):
                # Our commands that release a lock also notify the next waiter through its watch.
                changed += wakeup_notifications(old, new, command)
        self.changes += [Change(link=link, index=0, key=key, value=value) for key, value in changed]


def _string_values(state: Map[str, State]) -> dict[str, str | None]:
    # At time 0, no key has expired yet.
    return {key: unpack(value_at_time(0, entry)) for key, entry in state.items()}
