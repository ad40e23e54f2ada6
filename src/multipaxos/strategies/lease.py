"""The follower's side of the master's lease, as a strategy."""

from typing import Any

from typing_extensions import override

from composable_paxos import Accept, PeerID, Prepare, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind, Reason, Refusal
from multipaxos.chain.links import Link, NewMaster
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy


class LeaseRespect(BaseReplicatedValue):
    """
    Refuses all proposals but the master's, and makes none, for a full lease.

    Without a master this does nothing. The master's side is :mod:`multipaxos.strategies.master`.

    The time counts from when this server learned of the master, by any route, or agreed to a
    renewal; after a restart it begins again. That is never earlier than when the bid first left the
    master, which counts from there. The length is in the link, so every server respects it whatever
    its own settings.

    A dead master's renewal may turn out to be chosen much later. If its lease has been waited out
    already, it is not waited out again: the timer belongs to the bid, not to the server.

    A lease ends at slightly different times on different servers, so a Prepare may arrive a few
    milliseconds before this server may answer. It is kept until then.

    Invariant (OneReader): while a master trusts its lease, no quorum votes for another server.
    """

    strategy = Strategy("lease", is_removable=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.respects_lease = False
        """True while another server's lease runs here."""
        self.respected_bid: NewMaster | None = None
        """The bid that the timer was last started for."""
        self.deferred_prepares: dict[PeerID, Prepare] = {}
        """The newest refused Prepare of each competing proposer in this instance."""

    @override
    def joined(self) -> None:
        # Called once this server has the chain's state, and starts to work.
        self._respect_current_master()
        super().joined()

    @override
    def is_steady(self) -> bool:
        # The fast path skips instance_began(), which must clear the deferred messages.
        return not self.deferred_prepares and super().is_steady()

    @override
    def leave_unanswered(self, message: Prepare | Accept, refusal: Refusal) -> None:
        super().leave_unanswered(message, refusal)
        if refusal.reason is Reason.LEASE and isinstance(message, Prepare):
            self.deferred_prepares[message.proposal_id.uid] = message

    @override
    def foreign_lease_ended(self) -> None:
        deferred = self.deferred_prepares
        self.deferred_prepares = {}
        for prepare in deferred.values():
            self.send(self.uid, prepare)
        super().foreign_lease_ended()

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        self.deferred_prepares = {}
        # After a catch-up a renewal may be among the links that were skipped.
        may_name_master = learned is None or isinstance(learned, NewMaster)
        if may_name_master:
            self._respect_current_master()
        super().instance_began(learned=learned)
        if may_name_master and self.master not in (None, self.uid) and not self.respects_lease:
            # A dead master's last renewal, which expired before it was known to be chosen.
            self.foreign_lease_ended()

    @override
    def charter_changed(self) -> None:
        super().charter_changed()
        if self.respects_lease and self.master is None:
            # The membership change removed the master, which gave up its lease before proposing it.
            self._respect_current_master()
            self.foreign_lease_ended()

    @override
    def receive_accept(self, message: Accept) -> None:
        super().receive_accept(message)
        self._extend_lease_on_vote(self.paxos.state.accepted_value)

    @override
    def voted_early(self, link: Link) -> None:
        # An early vote is a pipelined vote, for a link after the current one.
        super().voted_early(link)
        self._extend_lease_on_vote(link)

    @override
    def lease_renewed(self) -> None:
        super().lease_renewed()
        if self.respects_lease and self.snapshot.master is not None:
            self._start_foreign_lease_timer(self.snapshot.master)

    def _extend_lease_on_vote(self, bid: Link | None) -> None:
        """Restart the lease timer if this server has just voted for a renewal."""
        previous_bid = self.respected_bid
        if not (
            self.respects_lease
            and previous_bid
            and isinstance(bid, NewMaster)
            and bid.uid == self.master
        ):
            return
        # A delayed bid from before the master's restart, with other settings, must not shorten it.
        if bid != previous_bid and bid.lease_seconds >= previous_bid.lease_seconds:
            self._start_foreign_lease_timer(bid)

    def timeout_foreign_lease(self) -> None:
        """Stop respecting the master's lease."""
        self.respects_lease = False
        self.foreign_lease_ended()

    @override
    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        refusal = super().vote_refusal(proposal_id)
        if refusal is None and self.respects_lease and proposal_id.uid != self.master:
            return Refusal(
                Reason.LEASE,
                f"the lease of {self.master} has not expired",
                {"master": self.master},
            )
        return refusal

    def _respect_current_master(self) -> None:
        master = self.snapshot.master
        if master is None or master.uid == self.uid:
            self.respects_lease = False
            self.cancel_timer(Timer.FOREIGN_LEASE)
        elif master != self.respected_bid:
            self.respects_lease = True
            self._start_foreign_lease_timer(master)

    def _start_foreign_lease_timer(self, bid: NewMaster) -> None:
        self.respected_bid = bid
        self.note(
            EventKind.FOREIGN_LEASE,
            "respects the lease of {master}",
            master=bid.uid,
            seconds=bid.lease_seconds,
        )
        self.set_timer(Timer.FOREIGN_LEASE, bid.lease_seconds)
