"""Stops reading from a client's socket while too much of its input waits."""

from collections.abc import Callable

from multipaxos.front_end.port.idle_timeout import IdleTimeout
from multipaxos.front_end.port.served_client import ServedClient
from multipaxos.loop.reactor import Timeout

HALF_CLOSE_ABORT_SECONDS = 0.5
"""
How long a client must have waited for a reply before its half-close counts as giving up.

To half-close is to close only the sending side of the connection.

- If the client has waited this long, its request is dropped.
- If the client half-closes sooner, it is served as usual. Some clients half-close right after
  sending a request, and then read the replies.
"""
READ_AHEAD_BYTES = 2 * 2**20
"""How much input may be buffered while an earlier request is served. Beyond it, reading pauses."""
STALLED_READ_MEMORY_FRACTION = 0.5
"""
Once a request has been pending for HALF_CLOSE_ABORT_SECONDS, reading continues until this fraction
of the clients' memory budget is used. A disconnect is visible only after all earlier input is read.
"""


class ReadThrottle:
    """Pauses and resumes reading from one client. It calls *check_again* after a long pause."""

    def __init__(
        self, client: ServedClient, idle_timeout: IdleTimeout, check_again: Callable[[], None]
    ) -> None:
        self._client = client
        self._idle_timeout = idle_timeout
        self._check_again = check_again
        self._is_paused = False
        self._stall_timer = Timeout()

    def stop(self) -> None:
        """Check no more: the connection has ended."""
        self._stall_timer.cancel()

    def update(self) -> None:
        """Pause or resume reading."""
        client = self._client
        if client.output.is_full or client.dispatcher.waiter is not None:
            # The client is not reading its replies, or waits in a blocking command. Keep reading
            # its input if it has logged in. There are two reasons:
            # - Some clients send a whole pipeline before they read any reply.
            # - We must notice when a blocked client disconnects.
            #
            # The memory limit for all clients keeps the input buffer from growing without bound.
            should_pause = not client.request_input.client_state.is_authenticated
        else:
            # Keep reading even while a request is pending, in order to notice a disconnect.
            is_far_ahead = len(client.request_input) > READ_AHEAD_BYTES
            should_pause = is_far_ahead and not self._may_read_beyond_limit()
        if should_pause != self._is_paused:
            self._is_paused = should_pause
            if should_pause:
                client.tcp.pauseProducing()
            else:
                client.tcp.resumeProducing()

    def _may_read_beyond_limit(self) -> bool:
        client = self._client
        if client.submitter.pending is None:
            # A large request could otherwise never arrive in full.
            return client.can_serve_next and client.request_input.has_partial_request
        budget = client.port.memory_budget
        if (
            self._idle_timeout.idle_seconds() >= HALF_CLOSE_ABORT_SECONDS
            and budget.used_bytes < STALLED_READ_MEMORY_FRACTION * budget.bytes_max
        ):
            return True
        self._stall_timer.set(client.port.clock, HALF_CLOSE_ABORT_SECONDS, self._check_again)
        return False
