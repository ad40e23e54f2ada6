"""
Detects that a firewall blocks TCP connections to a peer, although it lets UDP datagrams through.

Small messages such as heartbeats would reach that peer, but large ones never would. Every server
would look healthy while writes wait for ever.

To make the fault visible, all messages for such a peer are sent by TCP until a connection succeeds.
So the peer gets no messages at all while the firewall blocks TCP. That looks like any other network
failure, which the servers report and work around if they can.
"""

from collections.abc import Callable, Mapping
from math import inf

SILENT_INTERVALS_MAX = 3
"""
The number of retransmission intervals after which a silent peer is assumed to be down.

A running peer is never silent for longer than that, even in an idle cluster.
"""
FAILING_INTERVALS_MIN = 5
"""
The number of retransmission intervals for which connections must fail before a peer counts as
blocked.

The wait rules out a peer that has simply died: its datagrams would have stopped by then.
"""
FORGET_FAILURES_AFTER_SECONDS = 120.0
"""
How many seconds the start of a series of failed connections to a peer is remembered.

A failure after that time starts a new series. The value is longer than any pause between two
retransmissions of a message.
"""


class BlockedTcpDetector:
    """Finds the peers whose datagrams arrive, but to which no TCP connection succeeds."""

    def __init__(
        self, last_heard: Mapping[str, float], now: Callable[[], float], retransmit_seconds: float
    ) -> None:
        """
        Start with no blocked peers.

        *last_heard* has the time of each peer's latest message, and *now* returns the current
        time. *retransmit_seconds* is the interval at which the protocol retransmits messages.
        """
        self.peers: set[str] = set()
        """The peers to which TCP is currently blocked."""
        self.on_change: Callable[[str, str | None], None] = lambda *_: None
        """
        Called as ``on_change(peer, last_error)`` when TCP to a peer is found to be blocked, and as
        ``on_change(peer, None)`` when TCP works again.
        """
        self._last_heard = last_heard
        self._now = now
        self._retransmit_seconds = retransmit_seconds
        self._failing_since: dict[str, float] = {}
        """For each peer that still sends datagrams, the time when connections began to fail."""

    def record_failure(self, peer: str, error: str) -> None:
        """Record that an attempt to connect to *peer* has failed."""
        now = self._now()
        failing_seconds = now - self._failing_since.get(peer, -inf)
        silent_seconds = now - self._last_heard.get(peer, -inf)
        failing_seconds_min = FAILING_INTERVALS_MIN * self._retransmit_seconds
        if silent_seconds > SILENT_INTERVALS_MAX * self._retransmit_seconds:
            self._failing_since.pop(peer, None)
        elif failing_seconds > FORGET_FAILURES_AFTER_SECONDS:
            self._failing_since[peer] = now
        elif failing_seconds >= failing_seconds_min and peer not in self.peers:
            self.peers.add(peer)
            self.on_change(peer, error)

    def record_success(self, peer: str) -> None:
        """Record that an attempt to connect to *peer* has succeeded."""
        self._failing_since.pop(peer, None)
        if peer in self.peers:
            self.peers.remove(peer)
            self.on_change(peer, None)
