"""Courtesy: quick servers speak to those that take no shortcuts as the textbook does."""

from typing import Any

from typing_extensions import override

from composable_paxos import Accepted, PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.strategy import Strategy
from multipaxos.speed.quick import QuickValue


class Courtesy(QuickValue):
    """
    Detects peers that need every acceptance in full, such as plain servers.

    With brevity, an acceptance goes to its proposer only, and without the value; the others learn
    from the next message what was decided. A server that was started plain, or without brevity,
    neither says nor understands that. It is known by its acceptances: they have the value, and say
    nothing of the link before. So quick servers adapt to plain ones, not the other way round.

    State: the servers that speak *plainly*.
    """

    strategy = Strategy("courtesy", for_masters=True, is_plain=False, is_explored=False)

    def __init__(self, **arguments: Any) -> None:
        """Begin without having heard anybody."""
        super().__init__(**arguments)
        self._plain: set[PeerID] = set()

    @override
    def take_hint(self, envelope: Envelope) -> None:
        message = envelope.message
        if envelope.decided_by is not None:
            self._plain.discard(envelope.sender)
        elif isinstance(message, Accepted) and message.value is not None:
            self._plain.add(envelope.sender)
        super().take_hint(envelope)

    @override
    def speaks_plainly(self, uid: PeerID) -> bool:
        """Tell whether *uid* was last heard to, without super(), which says that nobody does."""
        return uid in self._plain
