"""
Schedules garbage collection in a server's process, so that its pauses stay short.

A server creates few reference cycles, so scanning its *state* (the stored keys and values) is
mostly wasted work. With Python's default threshold of 700 objects, a busy server spends an eighth
of its time on garbage collection. This module therefore raises the threshold.

Python collects young objects only when allocations exceed deallocations by the threshold. But a
write frees as many objects as it allocates, so writes trigger no collection. Under load, the whole
state would thus come to consist of young objects, and the next collection would scan all of it.
That takes half a second for a million keys. So while the state is large, this module collects the
young objects on a timer.
"""

import gc
import sys
from collections.abc import Callable
from functools import partial
from math import inf

from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.maps import root_nodes
from multipaxos.system.memory import resident_bytes, trim_heap

LARGE_STATE_KEYS = 50_000
"""
A server's state counts as large if it has at least this many keys.

A smaller state is scanned quickly, so it is left to Python to decide when to collect garbage.
"""
THRESHOLDS = (50_000, 4, 300)
"""The arguments of ``gc.set_threshold`` while the state is small."""
THRESHOLDS_WHILE_LARGE = (50_000, 4, 2**30)
"""
The arguments of ``gc.set_threshold`` while the server holds many keys. The last one is so high that
Python never begins a full collection by itself.
"""
YOUNG_INTERVAL_SECONDS = 0.1
"""How often the young objects of a large state are collected."""
BUSY_INTERVAL_SECONDS = 0.01
"""
The interval between collections of young objects while a thread works on a large request.

It is short, because such a thread creates objects faster than a collection scans them.
"""
MEMORY_CHECK_SECONDS = 5.0
"""The interval between checks of memory use, which show whether a full collection is due."""
FULL_COLLECTION_GROWTH = 2
"""A full collection is due when memory per key has grown by this factor."""
FREE_AFTER_SECONDS = 1.0
"""
The delay before an old copy of the server's data begins to be freed piece by piece. The delay gives
other code time to drop its references to that copy.
"""
TRIM_BYTES_MIN = 8 * 2**20
"""The heap is trimmed at once if the memory beyond the state's size has grown by this much."""
TRIM_STATE_FRACTION = 1 / 8
"""That threshold rises by this fraction of the state's size, because a large heap trims slowly."""
TRIM_INTERVAL_SECONDS_MAX = 300.0
"""Trimming ends once its interval has grown beyond this."""


def free_gradually(clock: Scheduler, state: object) -> None:
    """
    Free *state*, a large ``Map``, a few branches in each event loop iteration.

    Freeing a million keys at once would stall the server for half a second.
    """
    branches = root_nodes(state)
    # The map is a tree. Going two levels down splits it into at most 1,024 branches.
    for _ in range(2):
        branches = gc.get_referents(*branches)

    def free_some() -> None:
        del branches[-4:]
        if branches:
            clock.callLater(0, free_some)

    clock.callLater(FREE_AFTER_SECONDS, free_some)


class GcScheduler:
    """
    Runs the garbage collector while the state is large.

    It collects young objects often, and old ones only if garbage piles up.
    """

    def __init__(
        self, clock: Scheduler, keys: Callable[[], int], is_working: Callable[[], bool]
    ) -> None:
        """
        Manage collection for this process.

        *keys* returns the number of keys in the state. *is_working* returns whether a thread is
        working on a large request, which may create as many objects as a large state has.
        """
        self._clock = clock
        self._count_keys = keys
        self._is_working = is_working
        self._fewest_blocks_per_key = inf
        """The lowest number of memory blocks per key since the last full collection."""
        self._most_keys = 0
        """The highest number of keys since the last full collection."""
        self._next_memory_check_at = -inf
        """When the memory blocks are counted next."""

    def start(self) -> None:
        """Exempt all existing objects from collection, and start collecting regularly."""
        gc.freeze()
        gc.enable()
        self._poll()

    def _poll(self) -> None:
        self._collect()
        seconds = BUSY_INTERVAL_SECONDS if self._is_working() else YOUNG_INTERVAL_SECONDS
        self._clock.callLater(seconds, partial(self._poll_or_wait, self._clock.seconds() + seconds))

    def _poll_or_wait(self, due: float) -> None:
        """
        Collect garbage now, unless this call comes too long after the time *due*.

        A late call means that the event loop was stalled. The collection is then postponed briefly,
        so that the loop can serve its sockets first.
        """
        if self._clock.seconds() > due + BUSY_INTERVAL_SECONDS:
            self._clock.callLater(BUSY_INTERVAL_SECONDS, self._poll)
        else:
            self._poll()

    def _collect(self) -> None:
        keys = self._count_keys()
        is_working = self._is_working()
        if keys < LARGE_STATE_KEYS and not is_working:
            gc.set_threshold(*THRESHOLDS)
            return
        gc.set_threshold(*THRESHOLDS_WHILE_LARGE)
        gc.collect(1)
        if self._clock.seconds() >= self._next_memory_check_at and not is_working:
            self._next_memory_check_at = self._clock.seconds() + MEMORY_CHECK_SECONDS
            self._collect_fully_if_grown(sys.getallocatedblocks(), keys)

    def _collect_fully_if_grown(self, blocks: int, keys: int) -> None:
        """Run a full collection if memory use has grown much faster than the number of keys."""
        self._fewest_blocks_per_key = min(self._fewest_blocks_per_key, blocks / keys)
        self._most_keys = max(self._most_keys, keys)
        # Compare with the highest number of keys, not the current one. Deleting keys raises the
        # memory per key too, but is no sign of garbage.
        if blocks > FULL_COLLECTION_GROWTH * self._fewest_blocks_per_key * self._most_keys:
            gc.collect(2)
            self._fewest_blocks_per_key = inf
            self._most_keys = 0


class HeapTrimmer:
    """
    Gives free memory back to the system, for the application that shares the server's container.

    The heap is trimmed when the process holds much more beyond its state than before, as after a
    deletion or a catch-up. Old data may stay in use for a while, so further trims follow. They come
    at growing intervals, because each visits every free block and stalls the server meanwhile.
    """

    def __init__(self, clock: Scheduler, state_bytes: Callable[[], int]) -> None:
        """Watch this process. *state_bytes* returns the size of the state."""
        self._clock = clock
        self._state_bytes = state_bytes
        self._least_overhead_bytes = inf
        """The least memory beyond the state's size since the intervals last began anew."""
        self._interval_seconds = self._trim_at = inf

    def start(self) -> None:
        """Check the memory now and regularly."""
        self._clock.callLater(MEMORY_CHECK_SECONDS, self.start)
        now = self._clock.seconds()
        state_bytes = self._state_bytes()
        overhead_bytes = resident_bytes() - state_bytes
        growth_bytes = overhead_bytes - self._least_overhead_bytes
        if growth_bytes > TRIM_BYTES_MIN + TRIM_STATE_FRACTION * state_bytes:
            self._least_overhead_bytes = overhead_bytes
            self._interval_seconds = MEMORY_CHECK_SECONDS
            self._trim_at = now
        self._least_overhead_bytes = min(self._least_overhead_bytes, overhead_bytes)
        if now >= self._trim_at:
            trim_heap()
            is_last = self._interval_seconds > TRIM_INTERVAL_SECONDS_MAX
            self._trim_at = inf if is_last else now + self._interval_seconds
            self._interval_seconds *= 2
