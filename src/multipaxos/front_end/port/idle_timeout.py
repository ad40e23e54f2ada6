"""Disconnects a client that stalls, or whose request is never answered."""

from multipaxos.front_end.port.hand_off import HandOff
from multipaxos.front_end.port.served_client import ServedClient
from multipaxos.loop.reactor import Timeout

IDLE_SECONDS_MAX = 300
"""The time that a client has to log in, to complete a request, or to read a reply."""
ANSWER_SECONDS_MAX = 600
"""
The longest wait for the cluster to answer a request. After that, the connection is closed, and the
client does not learn whether the request took effect.
"""


class IdleTimeout:
    """Knows when one client was last active, and aborts its connection if that is too long ago."""

    def __init__(self, client: ServedClient, hand_off: HandOff) -> None:
        self._client = client
        self._hand_off = hand_off
        self._clock = client.port.clock
        self._timer = Timeout()
        self._last_activity_at = self._clock.seconds()
        self._idle_allowed_at = self._last_activity_at
        """
        The last time at which the client was found idle for a valid reason, such as being between
        two requests. Idle time before that moment does not count towards the timeout.
        """
        self._request_started_at: float | None = None
        """When the first bytes of an incomplete request arrived."""

    def start(self) -> None:
        """Begin to watch the client."""
        self._timer.set(self._clock, IDLE_SECONDS_MAX, self._check)

    def stop(self) -> None:
        """Stop watching the client."""
        self._timer.cancel()

    def reset(self) -> None:
        """Note that the client is active now."""
        # Only store the time, which the timer checks when it fires. Rescheduling the timer would
        # make Twisted search all its timers on every request.
        self._last_activity_at = self._clock.seconds()

    def reset_if_request_began(self) -> None:
        """Reset at the first bytes of a request. Its later bytes do not extend the timeout."""
        if (
            self._request_started_at != self._last_activity_at
            and len(self._client.request_input)
            and self._client.can_serve_next
        ):
            self.reset()
            self._request_started_at = self._last_activity_at

    def idle_seconds(self) -> float:
        """Return the time since the last :meth:`reset`."""
        return self._clock.seconds() - self._last_activity_at

    def _check(self) -> None:
        is_idle = self._client.submitter.pending is None and self._hand_off.timer is None
        if is_idle and self._may_stay_idle():
            self._idle_allowed_at = self._clock.seconds()
        since = max(self._last_activity_at, self._idle_allowed_at)
        allowed_seconds = IDLE_SECONDS_MAX if is_idle else ANSWER_SECONDS_MAX
        left_seconds = since + allowed_seconds - self._clock.seconds()
        if left_seconds <= 0:
            self._client.abort()
        else:
            self._timer.set(self._clock, min(left_seconds, IDLE_SECONDS_MAX), self._check)

    def _may_stay_idle(self) -> bool:
        """
        Return whether the client may stay idle without a limit.

        That is allowed while it is subscribed or blocked. As in Redis, it is also allowed between
        requests, because a program that uses node-redis exits if its connection is closed.
        """
        client = self._client
        client_state = client.request_input.client_state
        is_between_requests = (
            client_state.is_authenticated
            and client.can_serve_next
            and not len(client.request_input)
        )
        return (
            is_between_requests
            or bool(client_state.subscription_count)
            or client.dispatcher.waiter is not None
        )
