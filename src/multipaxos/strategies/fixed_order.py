"""A strategy that picks the leader without elections or leases."""

from typing import Any

from typing_extensions import override

from composable_paxos import Message, PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy


class FixedOrder(BaseReplicatedValue):
    """
    Lets the first live server in the order of the members propose; the others forward to it.

    Proposers compete only while servers disagree on who is alive, and that does no harm: Paxos
    needs a single leader for progress, not for safety. (Paxos Made Simple, 2.4: a distinguished
    proposer) If the chain has elected a master, the master leads.
    """

    # It is off by default, and needs the strategy that forwards requests to the leader.
    strategy = Strategy("fixed-order", is_usual=False, needs=("forwarding",))

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.suspected: set[PeerID] = set()
        """The servers that stalled as leader. Each is skipped until it votes, even if alive."""

    @override
    def whose_turn(self) -> PeerID | None:
        """Return the first live server. It does not call super(), which returns None."""
        # A voter that has lost its disk does not take part until it is readmitted.
        candidates = (
            uid for uid in self.voters if uid not in self.suspected and self.takes_part(uid)
        )
        return next(candidates, None)

    @override
    def leader_is_late(self, uid: PeerID) -> None:
        super().leader_is_late(uid)
        self.suspected.add(uid)
        self.propose_next()

    @override
    def receive(self, envelope: Envelope) -> None:
        if isinstance(envelope.message, Message):  # Only the messages of Paxos itself count.
            self.suspected.discard(envelope.sender)
        super().receive(envelope)
