"""
Notices a firewall that lets datagrams pass to a peer, but no TCP connection.

Questions and heartbeats would arrive there, and long links never. Every server would look healthy
while writes wait for ever. So such a peer is sent everything by TCP, until a connection succeeds.
The route is then cut like any other, which servers report, and work around if they can.
"""

from collections.abc import Callable, Mapping
from math import inf

HEARD_ROUNDS = 3
"""A peer that runs is heard within so many retransmission intervals, even in an idle cluster."""
FAILING_ROUNDS = 5
"""Connections must fail for longer than that, so that the peer has not merely died."""
FORGET_SECONDS = 120.0
"""An older failure was of another message: even the longest is repeated sooner."""


class BlockedStreams:
    """
    Finds the *peers* that are heard, and yet take no connection.

    *on_change* gets such a peer with the last error, and later with None. State: since when
    connections to each peer have failed while it was heard.
    """

    def __init__(
        self, last_heard: Mapping[str, float], seconds: Callable[[], float], round_seconds: float
    ) -> None:
        """Read the clock *seconds*; the protocol retransmits every *round_seconds*."""
        self.peers: set[str] = set()
        self.on_change: Callable[[str, str | None], None] = lambda *_: None
        self._last_heard, self._seconds, self._round_seconds = last_heard, seconds, round_seconds
        self._failing_since: dict[str, float] = {}

    def failed(self, peer: str, trouble: str) -> None:
        """Note that an attempt to connect to *peer* has failed."""
        now, since = self._seconds(), self._failing_since.get(peer, -inf)
        if now - self._last_heard.get(peer, -inf) > HEARD_ROUNDS * self._round_seconds:
            self._failing_since.pop(peer, None)
        elif now - since > FORGET_SECONDS:
            self._failing_since[peer] = now
        elif now - since >= FAILING_ROUNDS * self._round_seconds and peer not in self.peers:
            self.peers.add(peer)
            self.on_change(peer, trouble)

    def connected(self, peer: str) -> None:
        """Note that an attempt to connect to *peer* has succeeded."""
        self._failing_since.pop(peer, None)
        if peer in self.peers:
            self.peers.remove(peer)
            self.on_change(peer, None)
