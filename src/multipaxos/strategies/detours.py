"""A strategy that relays requests to an unreachable leader via peers."""

from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope, IAmAt
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy


class Detouring(BaseReplicatedValue):
    """
    Forwards updates to all other servers while the leader does not seem to get them.

    The peers relay the updates (client requests) and report their outcome. Each time, this server
    also probes the leader with ``ask_where``, and the first ``IAmAt`` reply ends the detour. Other
    messages from the leader do not, because the route may be cut in one direction only. However
    many routes an update takes, its request id keeps it from being applied twice (invariant
    AppliedOnce). Repeating a read is harmless.
    """

    # "Plain" strategies are those of textbook multi-Paxos, and those needed for safety.
    strategy = Strategy("detours", needs=("forwarding",), is_plain=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.takes_detour = False
        """True while updates go to all peers."""

    @override
    def leader_is_late(self, uid: PeerID) -> None:
        super().leader_is_late(uid)
        self.takes_detour = True

    @override
    def ways_to(self, uid: PeerID) -> tuple[PeerID, ...]:
        """Return the next hops to *uid*. During a detour these are all peers, without super()."""
        if not self.takes_detour:
            return super().ways_to(uid)
        self.ask_where(uid)
        return self.peers

    @override
    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        super().receive_i_am_at(envelope, message)
        if envelope.sender == self.leader():
            self.takes_detour = False
