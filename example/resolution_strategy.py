"""
Drives each instance to a decision, despite lost messages, rival proposers and dead ones.

Nothing here is needed for safety. With other timing the servers might be slow, or never decide,
but they could not disagree.
"""

from composable_paxos import Accept, PeerID
from replicated_value import BaseReplicatedValue, Link

RETRANSMIT_SECONDS = 0.3
TAKEOVER_SECONDS = 1.0
BACKOFF_SECONDS_MIN = 0.01
BACKOFF_SECONDS_MAX = 2.0


class ResolutionStrategy(BaseReplicatedValue):
    """One timer, "drive", holds this server's next move: retransmit, try again, or take over."""

    def instance_began(self) -> None:
        """Forget the instance before. After a restart, watch what we had accepted."""
        super().instance_began()
        self.backoff_window = BACKOFF_SECONDS_MIN
        self.host.cancel_timer("drive")
        self._watch_proposer()

    def propose(self, link: Link) -> None:
        """Start the first round for *link*."""
        super().propose(link)
        self._drive()

    def _drive(self) -> None:
        self.start_round()
        self.host.set_timer("drive", RETRANSMIT_SECONDS, self._retransmit)

    def _retransmit(self) -> None:
        if self.paxos.refused_by:
            # A server that refused this number will never grant it, and the rest may be down.
            self.round_lost()
        else:
            self.broadcast(self.paxos.request_in_flight())
            self.host.set_timer("drive", RETRANSMIT_SECONDS, self._retransmit)

    def round_lost(self) -> None:
        """Try again with a higher number, but not at once."""
        super().round_lost()
        self.host.set_timer("drive", self.backoff_seconds(), self._drive)

    def backoff_seconds(self) -> float:
        """Return a random wait that grows, or two proposers could outbid each other forever."""
        self.backoff_window = min(2 * self.backoff_window, BACKOFF_SECONDS_MAX)
        return self.host.random.uniform(0, self.backoff_window)

    def receive_accept(self, sender: PeerID, message: Accept) -> None:
        """Vote, and watch that the proposer finishes its round."""
        super().receive_accept(sender, message)
        self._watch_proposer()

    def _watch_proposer(self) -> None:
        # What we accepted may be chosen, and its proposer dead. Only a new round can find out.
        if self.paxos.state.accepted_value is not None and self.paxos.wish is None:
            self.host.set_timer("drive", TAKEOVER_SECONDS, self._take_over)

    def _take_over(self) -> None:
        self.propose(self.paxos.state.accepted_value)
