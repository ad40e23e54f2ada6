"""The expiry times of keys, in order. Each database has its own, which FLUSHDB drops at once."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush

from multipaxos.machines.keyspace.databases import split_name

FORMER_ENDS_MAX = 1000
"""A heap is rebuilt when it has this many more stale entries than live ones."""


@dataclass(slots=True)
class _Ends:
    """The expiry times *by_key* in one database. The *heap* may also hold stale ones."""

    by_key: dict[str, int] = field(default_factory=dict)
    heap: list[tuple[int, str]] = field(default_factory=list)

    def first(self) -> tuple[int, str] | None:
        if len(self.heap) > 2 * len(self.by_key) + FORMER_ENDS_MAX:
            self.heap = [(end, key) for key, end in self.by_key.items()]
            heapify(self.heap)
        while self.heap and self.by_key.get(self.heap[0][1]) != self.heap[0][0]:
            heappop(self.heap)
        return self.heap[0] if self.heap else None


@dataclass(slots=True)
class Deadlines:
    """State: the times in all *databases*; and the *first* of them, if any, with its key."""

    databases: defaultdict[int, _Ends] = field(default_factory=lambda: defaultdict(_Ends))
    first: int | None = None
    first_key: str = ""

    def note(self, keys: Iterable[str], times: Mapping[str, int]) -> None:
        """Record *times* by stored name, and that no other of *keys* has one."""
        for key in keys:
            if key not in times:
                self.databases[split_name(key)[0]].by_key.pop(key, None)
        for key, end in times.items():
            ends = self.databases[split_name(key)[0]]
            if ends.by_key.get(key) != end:
                ends.by_key[key] = end
                heappush(ends.heap, (end, key))
        firsts = filter(None, map(_Ends.first, self.databases.values()))
        self.first, self.first_key = min(firsts, default=(None, ""))

    def drop(self, databases: Iterable[int]) -> None:
        """Forget all times in these *databases*."""
        for database in databases:
            self.databases.pop(database, None)
        self.note((), {})

    def due(self, time: int, at_most: int) -> list[str]:
        """Return the first keys that have expired by *time*. Only a link removes them."""
        due = []
        for ends in self.databases.values():
            over: list[tuple[int, str]] = []
            while len(over) < at_most and (first := ends.first()) and first[0] <= time:
                over.append(heappop(ends.heap))
            for item in over:
                heappush(ends.heap, item)
            due += over
        return [key for _, key in sorted(due)[:at_most]]
