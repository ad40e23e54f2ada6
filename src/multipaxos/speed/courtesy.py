"""A strategy that stays compatible with plain peers."""

from typing import Any

from typing_extensions import override

from composable_paxos import Accepted, PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.strategy import Strategy
from multipaxos.speed.hooks import SpeedHooks


class PlainFallback(SpeedHooks):
    """
    Detects peers that need every acceptance in full, such as plain servers.

    With the distinguished learner optimization, an acceptance goes only to its proposer, without
    the value. The other servers learn the decision from ``decided_by`` in the next envelope. A
    plain server neither sends nor understands that. Its acceptances identify it: they carry the
    value, and lack ``decided_by``. Optimized servers adapt to plain servers, never the reverse.
    """

    # Only for clusters with a master; not textbook Paxos; model-checked only on request.
    strategy = Strategy("courtesy", for_masters=True, is_plain=False, is_explored=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._textbook_peers: set[PeerID] = set()
        """The peers whose last acceptance included the value."""

    @override
    def take_hint(self, envelope: Envelope) -> None:
        # This hook inspects what is piggybacked on an incoming envelope.
        message = envelope.message
        if envelope.decided_by is not None or envelope.sender not in self.voters:
            self._textbook_peers.discard(envelope.sender)
        elif isinstance(message, Accepted) and message.value is not None:
            if envelope.sender not in self._textbook_peers and envelope.instance == self.instance:
                self.found_plain(envelope.sender)  # Sends it the acceptance that it has missed.
            self._textbook_peers.add(envelope.sender)
        super().take_hint(envelope)

    @override
    def is_steady(self) -> bool:
        # This hook enables the fast path, which sends only acceptances without values.
        return not self._textbook_peers and super().is_steady()

    @override
    def charter_changed(self) -> None:
        # The membership may have changed, so forget the servers that were removed.
        self._textbook_peers.intersection_update(self.voters)
        super().charter_changed()

    @override
    def speaks_plainly(self, uid: PeerID) -> bool:
        """Return whether *uid* is a plain peer, without super(), which returns False."""
        return uid in self._textbook_peers
