"""
Recognizes messages that would only make a server send links that their receiver already has.

The protocol cannot tell a delayed message from a lost one. But the buffers of TCP can delay
messages for seconds, and the needless links then fill the network. Dropping a message is always
safe.
"""

from collections.abc import Callable

from composable_paxos import Accept
from multipaxos.chain.messages import Decided, Envelope

POSITION_SECONDS_MAX = 2.0
"""How long a peer's position is trusted. After a restart, the peer may be at an earlier link."""
CATCH_UP_SECONDS_MAX = 5.0
"""After this long, links are sent again on the same connection, in case the peer ignored them."""


class StaleAcceptFilter:
    """
    Recognizes Accept messages that newer messages of their sender have overtaken.

    After a cut or a pause, a follower may get hundreds of them. Each looks as if the master were
    behind, so the protocol would answer each with a catch-up.
    """

    def __init__(self, own_link: Callable[[], int]) -> None:
        self._own_link = own_link
        self._positions: dict[str, tuple[int, float]] = {}
        """Each peer's link, and when the peer last reported it."""

    def is_stale(self, envelope: Envelope, *, now: float) -> bool:
        """Note the sender's link; return whether this is an Accept that both servers are beyond."""
        link, reported_at = self._positions.get(envelope.sender, (0, now))
        if envelope.instance >= link or now > reported_at + POSITION_SECONDS_MAX:
            self._positions[envelope.sender] = envelope.instance, now
            return False
        return type(envelope.message) is Accept and envelope.instance < self._own_link()


class RepeatedCatchUpFilter:
    """
    Recognizes catch-ups that one TCP connection is already carrying.

    On a slow network, a follower keeps asking while the answer is on its way. Each copy would delay
    the next answer further.
    """

    def __init__(self) -> None:
        self._sent_links = range(0)
        self._sent_at = 0.0

    def is_repeated(self, envelope: Envelope, *, now: float) -> bool:
        """Return whether the first link in *envelope* was just sent. Otherwise note its links."""
        message = envelope.message
        if type(message) is not Decided:
            return False
        first = message.links[0].number
        sent = self._sent_links if now < self._sent_at + CATCH_UP_SECONDS_MAX else range(0)
        if first in sent:
            return True
        start = sent.start if first == sent.stop else first
        self._sent_links = range(start, message.links[-1].number + 1)
        self._sent_at = now
        return False
