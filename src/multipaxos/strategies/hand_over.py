"""A strategy that transfers leadership without waiting out the lease."""

from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link, NewMaster, Snapshot
from multipaxos.chain.messages import Envelope, IAmAt, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy

HAND_OVER = Timer("hand over")
POLLS_MAX = 5
"""How many times a master polls the candidates, within half a lease, before it gives up."""


class HandingOver(BaseReplicatedValue):
    """
    Passes mastership to another server, on request and before an orderly stop.

    The master first polls the candidates for their positions (``IAmAt``), because a successor that
    is down would cost a whole lease. It then proposes a NewMaster link for the first candidate to
    reply. It gives up its own lease before that proposal is sent, so that at most one server serves
    local reads (invariant OneReader; see ``MasterLease.send_accept``).

    The other servers do not need this strategy. They respect
    whichever master the chain names. The successor did not propose that link, so it gains no lease
    from it. Like any master without a lease, it at once makes a bid (a NewMaster proposal of its
    own), and no server competes with it.
    """

    # Not part of textbook ("plain") Paxos. The "rejoin" strategy provides the position polls.
    strategy = Strategy("hand-over", needs=("master", "rejoin"), for_masters=True, is_plain=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._candidates: tuple[PeerID, ...] = ()
        """The servers that are being polled."""
        self._polling_since_link = 0
        """The link that was in progress at the first poll."""
        self._candidate_polls_left = 0
        self._successor: PeerID | None = None
        """The candidate that has answered first."""
        self._hand_over_link: NewMaster | None = None
        """The link that names the successor, until the successor's own bid wins."""

    @property
    @override
    def is_handing_over(self) -> bool:
        return bool(self._candidates or self._successor or self._hand_over_link)

    @override
    def prepare_to_stop(self) -> None:
        super().prepare_to_stop()
        self.hand_over(*self.peers)

    @override
    def hand_over(self, *candidates: PeerID) -> None:
        super().hand_over(*candidates)
        if self.master == self.uid:
            self._candidates = tuple(uid for uid in candidates if uid in self.peers)
            self._polling_since_link = self.instance
            self._candidate_polls_left = POLLS_MAX
            self.timeout_hand_over()

    def timeout_hand_over(self) -> None:
        """Ask the candidates where they are, or give up and remain master."""
        if not (self._candidates and self._candidate_polls_left):
            self._stop_polling_candidates()
            return
        self._candidate_polls_left -= 1
        for uid in self._candidates:
            self.ask_where(uid)
        self.set_timer(HAND_OVER, self.settings.lease_seconds / 2 / POLLS_MAX)

    @override
    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        super().receive_i_am_at(envelope, message)
        if envelope.sender in self._candidates and self._is_eligible_successor(envelope, message):
            self._stop_polling_candidates()
            self._successor = envelope.sender
            self.propose_next()

    @override
    def next_link(self) -> Link | None:
        """Return the link that elects the successor. Without a successor, defer to super()."""
        if self._successor is None:
            return super().next_link()
        # The *bid* field is a random id for this proposal.
        self._hand_over_link = NewMaster(
            uid=self._successor, lease_seconds=self.settings.lease_seconds, bid=self.draw_name()
        )
        self._successor = None
        return self._hand_over_link

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        # instance_began comes too late: new members may make this server propose before it.
        master = snapshot.master
        charter = snapshot.charter  # The cluster's members and replicated settings.
        if master != self._hand_over_link:
            self._hand_over_link = None
        # Only the master knows that no lease runs, and only a member can succeed it.
        if master is None or master.uid != self.uid or charter is not self.snapshot.charter:
            self._stop_polling_candidates()
            self._successor = None
        super().advance_instance(instance, snapshot, learned=learned)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        if self._hand_over_link is not None and learned == self._hand_over_link:
            # Everybody waits for the successor now, and it may not know that yet. Report our
            # position (and the first link that we may vote on), so that it catches up.
            self.send(self._hand_over_link.uid, Sync(votes_from=self.votes_from))

    def _is_eligible_successor(self, envelope: Envelope, message: IAmAt) -> bool:
        """Return whether the sender's incarnation (``birth``) votes, and lags at most one link."""
        charter = self.snapshot.charter
        return (
            envelope.chain_id == self.chain_id
            and envelope.instance >= self._polling_since_link - 1
            and (charter is None or charter.has_voter(envelope.sender, message.birth))
        )

    def _stop_polling_candidates(self) -> None:
        if self._polling_since_link:
            self._candidates = ()
            self._polling_since_link = 0
            self._candidate_polls_left = 0
            self.cancel_timer(HAND_OVER)
