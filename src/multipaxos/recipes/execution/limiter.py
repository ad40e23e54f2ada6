"""
Gates keep a crowd of callers inside its program, where waiting costs nothing.

Only a few calls of one store send requests at a time, and only a few stand in each line. So
connections, renewals and time-outs do not grow with the crowd.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Protocol


class EventLike(Protocol):
    """An event of the runner's kind, which one caller sets for another."""

    def set(self) -> None:
        """End the wait."""

    def is_set(self) -> bool:
        """Tell whether it was set."""


_GRANTED_PERMIT = threading.Event()
_GRANTED_PERMIT.set()


class ConcurrencyLimiter:
    """Admits *capacity* callers at a time, in order."""

    def __init__(self, capacity: int, new_event: Callable[[], EventLike]) -> None:
        """Begin without callers."""
        self.last_reply_at = -inf
        """When a caller last got an answer."""
        self._capacity = capacity
        self._new_event = new_event
        self._active_count = 0
        """How many callers are admitted at the moment."""
        self._waiting: OrderedDict[EventLike, None] = OrderedDict()
        """The signals of the waiting callers, oldest first."""
        self._lock = threading.RLock()  # Collecting an abandoned call may leave the gate.

    def request_permit(self) -> EventLike:
        """Return a signal that is set once the caller is inside. It must :meth:`release_permit` with it."""
        with self._lock:
            if self._active_count < self._capacity:
                self._active_count += 1
                return _GRANTED_PERMIT
            event = self._new_event()
            self._waiting[event] = None
            return event

    def release_permit(self, permit: EventLike) -> None:
        """Stop waiting, or pass this *permit* on."""
        with self._lock:
            if permit in self._waiting:
                del self._waiting[permit]
            elif self._waiting:
                self._waiting.popitem(last=False)[0].set()
            else:
                self._active_count -= 1
