"""Courtesy: fast servers use textbook messages with peers that take no shortcuts."""

from typing import Any

from typing_extensions import override

from composable_paxos import Accepted, PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.strategy import Strategy
from multipaxos.speed.hooks import SpeedHooks


class PlainFallback(SpeedHooks):
    """
    Detects peers that need every acceptance in full, such as plain servers.

    With brevity, an acceptance goes to its proposer only, and without the value; the others learn
    from the next message what was decided. A server that was started plain, or without brevity,
    neither sends nor understands that. Its acceptances identify it: they carry the value, and say
    nothing about the previous link. So fast servers adapt to plain ones, not the other way round.

    *_plain*: the peers whose last acceptance was in full.
    """

    strategy = Strategy("courtesy", for_masters=True, is_plain=False, is_explored=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._textbook_peers: set[PeerID] = set()

    @override
    def take_hint(self, envelope: Envelope) -> None:
        message = envelope.message
        if envelope.decided_by is not None or envelope.sender not in self.voters:
            self._textbook_peers.discard(envelope.sender)
        elif isinstance(message, Accepted) and message.value is not None:
            if envelope.sender not in self._textbook_peers and envelope.instance == self.instance:
                self.found_plain(envelope.sender)
            self._textbook_peers.add(envelope.sender)
        super().take_hint(envelope)

    @override
    def is_steady(self) -> bool:
        return not self._textbook_peers and super().is_steady()

    @override
    def charter_changed(self) -> None:
        self._textbook_peers.intersection_update(self.voters)
        super().charter_changed()

    @override
    def speaks_plainly(self, uid: PeerID) -> bool:
        """Return whether *uid* is a plain peer, without super(), which returns False."""
        return uid in self._textbook_peers
