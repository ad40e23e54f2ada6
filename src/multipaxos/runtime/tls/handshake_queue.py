"""
Keeps TLS handshakes from taking all of a server's time.

A handshake costs more than a write, and a client whose request has timed out connects again.
Between handshakes, a slow server must serve its open connections, and notice disconnections.
"""

from collections.abc import Callable

from multipaxos.loop.reactor import Scheduler

TIME_SLICE_SECONDS = 0.05
"""After handshakes have taken this long, the rest wait for the next event loop iteration."""


class HandshakeQueue:
    """Begins a few handshakes in each event loop iteration, in the order of arrival."""

    def __init__(self, clock: Scheduler) -> None:
        self._clock = clock
        self._waiting: dict[Callable[[], None], None] = {}
        """The functions that begin a handshake, as an ordered set."""
        self._spent_seconds = 0.0

    def add(self, start_handshake: Callable[[], None]) -> None:
        """Call *start_handshake* now, or in a later event loop iteration."""
        self._waiting[start_handshake] = None
        self._run()

    def discard(self, start_handshake: Callable[[], None]) -> None:
        """Remove *start_handshake* from the queue, if it is there."""
        self._waiting.pop(start_handshake, None)

    def _run(self) -> None:
        while self._waiting and self._spent_seconds < TIME_SLICE_SECONDS:
            start_handshake = next(iter(self._waiting))
            del self._waiting[start_handshake]
            began_at = self._clock.seconds()
            start_handshake()
            self._spent_seconds += max(0, self._clock.seconds() - began_at)
            if self._spent_seconds >= TIME_SLICE_SECONDS:
                self._clock.callLater(0, self._begin_time_slice)

    def _begin_time_slice(self) -> None:
        self._spent_seconds = 0
        self._run()
