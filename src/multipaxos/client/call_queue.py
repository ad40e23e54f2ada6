"""The order in which calls get a connection, while a pool has none free."""

from bisect import bisect_left, insort
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from multipaxos.client.session import ClientSession

LATE_SECONDS = 2.5
"""A waiting call is late once it has less time left than this, and less than half of its time."""
FAIRNESS_INTERVAL = 8
"""One turn in this many goes to the call with the most time, or short timeouts would starve it."""

_late_at = attrgetter("late_at")


@dataclass(slots=True, eq=False)
class Waiter:
    """A call that waits for a free session."""

    deadline: float
    late_at: float
    event: Any
    """An event that is set when the call has been given a session, or the pool is closed."""
    session: ClientSession | None = None


class CallQueue:
    """
    Serves the call with the least time first, but passes over calls that are late.

    Otherwise each call of a long queue would be sent just before its timeout, and none answered.
    """

    def __init__(self) -> None:
        self._waiters: list[Waiter] = []
        self._turn = 1

    def __iter__(self) -> Iterator[Waiter]:
        return iter(self._waiters)

    def add(self, event: Any, *, now: float, deadline: float) -> Waiter:
        """Queue a call that waits for *event*."""
        half_time = (now + deadline) / 2
        late_at = max(half_time, deadline - LATE_SECONDS)
        waiter = Waiter(deadline, late_at, event)
        insort(self._waiters, waiter, key=_late_at)
        return waiter

    def peek(self, now: float) -> Waiter | None:
        """Return the call whose turn it is, if any call waits."""
        if not self._waiters:
            return None
        late_count = bisect_left(self._waiters, now, key=_late_at)
        if late_count == len(self._waiters) or self._turn % FAIRNESS_INTERVAL == 0:
            return self._waiters[-1]
        return self._waiters[late_count]

    def remove(self, waiter: Waiter) -> None:
        """Remove a call that has been served, or has stopped waiting."""
        if waiter.session is not None:
            self._turn += 1
        start = bisect_left(self._waiters, waiter.late_at, key=_late_at)
        with suppress(ValueError):  # The call began to wait before a fork.
            del self._waiters[self._waiters.index(waiter, start)]
