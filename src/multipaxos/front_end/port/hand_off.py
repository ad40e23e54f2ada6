"""Decides when the I/O worker gets a client's socket, and when it must give the socket back."""

from functools import partial

from multipaxos.front_end.commands.actions import Action, Propose, RunScript
from multipaxos.front_end.port.served_client import ServedClient
from multipaxos.loop.reactor import DelayedCall, is_drained

UNPIPELINED_BEFORE_HAND_OFF = 16
"""After this many unpipelined commands in a row, a connection is handed to the I/O worker."""
HAND_OFF_SECONDS = 10.0
"""
How long the I/O worker may keep a connection before it must give the connection back.

The worker has no timers. Without this limit, a stalled client would never be disconnected.
"""


class HandOff:
    """Hands one client's socket to the I/O worker, once the client is of the kind that gains."""

    def __init__(self, client: ServedClient) -> None:
        self._client = client
        self._streak = 0
        """How many requests in a row the I/O worker could have served."""
        self.timer: DelayedCall | None = None
        """While the I/O worker has the socket: the timer that takes it back."""

    def count(self, action: Action) -> None:
        """Extend the streak if *action* is one command that was not pipelined; else end it."""
        if isinstance(action, Propose):  # A command for the replicated state machine.
            # Only our own commands, ``MULTIPAXOS ...``, have no reply encoding.
            is_eligible = action.encoding is not None
        else:
            # Only EVALSHA comes without the script's source.
            is_eligible = isinstance(action, RunScript) and action.source is None
        request_input = self._client.request_input
        if (
            is_eligible
            and not len(request_input)
            and not request_input.client_state.subscription_count
        ):
            self._streak += 1
        else:
            self._streak = 0

    def begin_if_due(self) -> None:
        """Offer the socket to the I/O worker if the streak is long enough."""
        if self._streak < UNPIPELINED_BEFORE_HAND_OFF:
            return
        self._streak = 0
        client = self._client
        worker = client.port.io_worker
        if (
            worker is not None
            and not client.is_closing
            and is_drained(client.tcp)
            and worker.take_over(client)
        ):
            client.tcp.pauseProducing()
            hand_back = partial(worker.request_hand_back, client)
            self.timer = client.port.clock.callLater(HAND_OFF_SECONDS, hand_back)

    def recall(self) -> None:
        """Ask for the socket now, if the I/O worker has it."""
        if self.timer is not None and self.timer.active():
            self.timer.reset(0)

    def end(self) -> None:
        """Note that the I/O worker no longer has the socket."""
        timer, self.timer = self.timer, None
        if timer is not None and timer.active():
            timer.cancel()

    def abandon(self) -> None:
        """Let the I/O worker forget the client, if it has the socket."""
        worker = self._client.port.io_worker
        if self.timer is not None and worker is not None:
            self.end()
            worker.drop(self._client)
