"""
Remembers what each caller has just read from a ``ReplicatedDict``, outside atomic functions.

A call of an atomic function that writes nothing counts as a read.

A *caller* is an asyncio task, or else a thread. If it assigns to a key that it has just read, as
``d[key] += 1`` does, it is changing the value and not replacing it. The dict then requires that
nobody else has changed the key in between, and keeps the key's expiry and unknown fields.
"""

import sys
import threading
import weakref
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TypeAlias

from multipaxos.machines.pipelines import TRANSACTION
from multipaxos.system.clock import boot_seconds

MEMORY_SECONDS = 1
"""How long a read is remembered."""

_WRITES = frozenset({"SET", "MSET", "CAS", "DEL", "GETDEL", "INCRBY", "APPEND", TRANSACTION})
"""The commands with which a store's methods write."""
_FLUSHES = frozenset({"FLUSHDB", "FLUSHALL"})

_Reads: TypeAlias = dict[str, tuple[float, str | None]]
"""When each key was read, and its JSON. That is None if the key did not exist."""


class RecentReads:
    """What the current caller has recently read from *store*. It may be passed to other threads."""

    clock: Callable[[], float] = boot_seconds

    _by_period: dict[int, dict[object, _Reads]] = {}  # noqa: RUF012 - shared by all instances
    """
    The reads of all callers, in periods of MEMORY_SECONDS.

    Any read drops the old periods, so an idle thread keeps nothing alive. No lock is needed,
    because each step is one operation of a dict.
    """

    def __init__(self, store: object) -> None:
        self._owner = current_task() or threading.current_thread(), weakref.ref(store)

    @classmethod
    def forget_all(cls) -> None:
        """Forget the reads of all callers, for example between two tests."""
        cls._by_period.clear()

    def remember(self, json_by_key: Mapping[str, str | None]) -> None:
        """Note that the caller has just read these values."""
        now = RecentReads.clock()
        period = int(now // MEMORY_SECONDS)
        for other_period in [*self._by_period]:
            if other_period < period - 1:
                self._by_period.pop(other_period, None)
        reads = self._by_period.setdefault(period, {}).setdefault(self._owner, {})
        reads |= {key: (now, json_value) for key, json_value in json_by_key.items()}

    def recall(self, keys: Collection[str]) -> dict[str, str | None]:
        """Return the JSON that the caller last saw, for those *keys* that it has read recently."""
        since = RecentReads.clock() - MEMORY_SECONDS
        json_by_key = {}
        for reads in self._own_reads():
            for key in reads.keys() & keys:
                read_at, json_value = reads[key]
                if read_at >= since:
                    json_by_key[key] = json_value
        return json_by_key

    def note_writes(self, json_by_key: Mapping[str, str | None]) -> None:
        """Note the caller's own writes, which must not look like another caller's changes."""
        for reads in self._own_reads():
            for key in reads.keys() & json_by_key.keys():
                read_at, _ = reads[key]
                reads[key] = read_at, json_by_key[key]

    def forget(self, keys: Iterable[object]) -> None:
        """Treat *keys* as not read."""
        names = [key for key in keys if isinstance(key, str)]
        for reads in self._own_reads():
            for name in names:
                reads.pop(name, None)

    @classmethod
    def forget_written(cls, store: object, command: Sequence[object]) -> None:
        """Forget the keys to which the caller is about to write with a *command* of *store*."""
        if not (cls._by_period and command):
            return
        name = str(command[0]).upper()
        if name in _WRITES:
            cls(store).forget(command[1:])
        elif name in _FLUSHES:
            for reads in cls(store)._own_reads():  # noqa: SLF001 - an instance of this class
                reads.clear()

    def _own_reads(self) -> list[_Reads]:
        """Return the caller's reads in each period, the oldest period first."""
        periods = sorted(self._by_period.copy().items())
        return [reads[self._owner] for _, reads in periods if self._owner in reads]


def current_task() -> object:
    """Return the asyncio task that is running in this thread, or None."""
    # A program that runs a task has imported asyncio. Others need not pay for that import.
    try:
        return sys.modules["asyncio"].current_task()
    except (KeyError, AttributeError, RuntimeError):  # Not imported, not yet fully, or no loop.
        return None
