"""
A first-come, first-served semaphore for threads or asyncio tasks.

The recipes use it to limit how many calls of one client send requests, or join a wait queue on the
servers. The other calls wait locally, which costs nothing. So the number of connections, lease
renewals and timeouts does not grow with the number of callers.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Protocol


class EventLike(Protocol):
    """A ``threading.Event``, an ``asyncio.Event``, or the like."""

    def set(self) -> None:
        """Wake the waiter."""

    def is_set(self) -> bool:
        """Return whether the event was set."""


_GRANTED_PERMIT = threading.Event()
_GRANTED_PERMIT.set()


class ConcurrencyLimiter:
    """Admits *capacity* callers at a time, in order."""

    def __init__(self, capacity: int, new_event: Callable[[], EventLike]) -> None:
        self.last_reply_at = -inf
        """When any admitted caller last got a reply from a server. The callers update it."""
        self._capacity = capacity
        self._new_event = new_event
        self._active_count = 0
        """How many callers are admitted at the moment."""
        self._waiting: OrderedDict[EventLike, None] = OrderedDict()
        """The events of the waiting callers, oldest first."""
        # Reentrant, because garbage collection of an abandoned call may release a permit.
        self._lock = threading.RLock()

    @property
    def has_waiters(self) -> bool:
        """Whether any caller is waiting to be admitted."""
        return bool(self._waiting)

    def request_permit(self) -> EventLike:
        """
        Return a permit: an event that is set once the caller is admitted.

        The caller must pass it to :meth:`release_permit`, even if it is never admitted.
        """
        with self._lock:
            if self._active_count < self._capacity:
                self._active_count += 1
                return _GRANTED_PERMIT
            event = self._new_event()
            self._waiting[event] = None
            return event

    def release_permit(self, permit: EventLike) -> None:
        """Stop waiting for *permit* or, if it was granted, admit the next caller."""
        with self._lock:
            if permit in self._waiting:
                del self._waiting[permit]
            elif self._waiting:
                next_permit, _ = self._waiting.popitem(last=False)
                next_permit.set()
            else:
                self._active_count -= 1
