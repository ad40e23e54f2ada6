"""
Keeps the backlog of writes of many clients out of the protocol.

The protocol resends what it has queued, and cannot drop a write that another server may have. A
write that waits here is dropped when its client leaves. Each store limits its own requests too, but
a crowd of stores can still send too much.

Only the writes of stores come here. In an overload the newest write goes first, which would starve
a Redis client, because it may wait for ever. A proxy has a send window of its own.
"""

from collections.abc import Callable

from multipaxos.chain.links import RequestID
from multipaxos.chain.request_queue import Request
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.pipelines import is_lease_renewal
from multipaxos.send_window import SendWindow
from multipaxos.thresholds import WRITE_WINDOW_CHARACTERS_MIN

OVERHEAD_CHARACTERS = 100
"""About how much a link needs for a request, apart from its command."""
CLIENT_PATIENCE_SECONDS = 2.0
"""About how long a store waits for one server before it tries the next."""


class WriteThrottle:
    """Holds back writes while the protocol has as many as it can finish soon."""

    def __init__(self, now: Callable[[], float], retransmit_seconds: float) -> None:
        """Aim to finish each write well before a follower would forward it again."""
        self._now = now
        self._window = SendWindow[RequestID](
            target_seconds=retransmit_seconds / 2, size_min=WRITE_WINDOW_CHARACTERS_MIN
        )
        self.waiting: dict[RequestID, Request] = {}
        """The requests that are held back."""

    def add(self, request: Request) -> bool:
        """Return True if *request* may go to the protocol now. Otherwise hold it back."""
        request_id, command, _ = request
        window = self._window
        is_retry = request_id in window.in_flight
        if is_retry or (not window.is_open and is_lease_renewal(command)):
            return True
        now = self._now()
        size = OVERHEAD_CHARACTERS + count_characters(command)
        if window.add(request_id, size=size, now=now, deadline=now + CLIENT_PATIENCE_SECONDS):
            return True
        self.waiting[request_id] = request
        return False

    def remove(self, request_id: RequestID, *, is_answered: bool) -> list[Request]:
        """Forget a request, and return the waiting requests that may go to the protocol now."""
        if request_id not in self._window.in_flight and request_id not in self.waiting:
            return []
        now = self._now()
        self._window.remove(request_id, now=now, is_answered=is_answered)
        if not self.waiting:
            return []
        self.waiting.pop(request_id, None)
        return [self.waiting.pop(ready_id) for ready_id in self._window.take_ready(now)]
