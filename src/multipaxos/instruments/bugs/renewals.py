"""
Deliberate bugs in heartbeats, with which a master renews its lease without proposing a link.

A quorum must grant each renewal.
"""

from functools import partial

from typing_extensions import override

from composable_paxos import Accept, ProposalID
from multipaxos.chain.events import Refusal
from multipaxos.instruments.bugs.bug import lease_bug, liveness_bug
from multipaxos.speed.heartbeats import Heartbeats, RenewLease

_IDLE_CLUSTER_PLAN = {
    "extra": ("heartbeats",),
    "focus": "rest",  # The fault profile for an idle cluster.
    "founded": True,  # Start with a bootstrapped cluster.
    "seconds": 3.0,
    "rate": 2.0,  # Requests per second.
}
_heartbeat_bug = partial(
    lease_bug,
    plan=_IDLE_CLUSTER_PLAN,
    not_explored="it takes three servers, a renewal and a rival, which is too many states. "
    "multipaxos simulate finds it.",
)


@_heartbeat_bug("grant-not-kept")
class ForgetsItsGrant(Heartbeats):
    """
    Grants a renewal, but waits no longer.

    Mistake: the reply only says "you are still my master". A moment later the old wait ends, and
    this server helps a rival, while the master counts on it for a whole lease.

    Rule: a server that grants a lease refuses all rivals until that lease ends (Gray and Cheriton,
    Leases, 1989, 2).

    Met: where local reads are added to a leader's heartbeats, which were never a promise.
    """

    @override
    def lease_renewed(self) -> None:
        """Skip super() at a follower, so that its wait for the lease does not start again."""
        if self.master == self.uid:
            super().lease_renewed()


@_heartbeat_bug("grant-despite-promise")
class GrantsDespitePromise(Heartbeats):
    """
    Grants a renewal after promising a rival.

    Mistake: after a restart this server respects the master again, so it seems free to grant. But
    the promise that it gave a rival before the restart still counts toward that rival's quorum.

    Rule: a promise cannot be taken back (Paxos Made Simple, 2.2), so only a server that has given
    none can keep a rival out.

    Met: where a grant looks at what is in memory, and not at the disk.
    """

    @override
    def _may_grant_renewal(self) -> bool:
        # super() also requires that this server has promised no rival in this instance, and that
        # the master has made a new bid since this server started.
        return self.snapshot.charter is not None  # The membership is known.


@_heartbeat_bug("master-helps-rival")
class HelpsItsRival(Heartbeats):
    """
    Counts its own grant, but promises rivals.

    Mistake: after a link, every server knows of the lease and waits. After a heartbeat only its
    quorum does. The master and a server that missed the heartbeat can elect that server.

    Rule: quorums intersect in perhaps only one server (Paxos Made Simple, 2.2), so each that is
    counted must refuse, the master too.

    Met: where a leader steps down on a higher term, but its readers do not hear of that.
    """

    @override
    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        # This form of super() skips the method of Heartbeats, in which a master refuses rivals
        # while it trusts a lease that a heartbeat renewed.
        return super(Heartbeats, self).vote_refusal(proposal_id)


@_heartbeat_bug("old-quorum-renews")
class KeepsRenewalForNewMembers(Heartbeats):
    """
    Keeps a renewal when the members change.

    Mistake: a quorum of the old members has granted it. The new members have quorums without any of
    these, which may elect a rival at once.

    Rule: the quorums of two sets of members need not intersect (Paxos Made Simple, 3).

    Met: where leases and reconfiguration were each proved alone.
    """

    @override
    def send_accept(self, accept: Accept) -> None:
        # This form of super() skips the method of Heartbeats, in which a master gives up a lease
        # that a heartbeat renewed before it proposes a change of members.
        super(Heartbeats, self).send_accept(accept)


@_heartbeat_bug("renewal-while-busy", plan=_IDLE_CLUSTER_PLAN | {"focus": "applying", "rate": 30.0})
class RenewsAloneWhileApplying(Heartbeats):
    """
    Needs no grants during a long link.

    Mistake: the others have the same link to apply, so they seem too busy to elect anybody. But
    they may be quicker, and are bound only by what they have granted.

    Rule: a lease is extended only by those who grant it (Gray and Cheriton, Leases, 1989, 2).

    Met: where a leader stops its timers during long work, to avoid needless elections.
    """

    @override
    def _ask_for_grants(self) -> None:
        super()._ask_for_grants()
        # While its own link takes long to apply, the master counts a grant from every peer,
        # without waiting for any reply.
        if self.awaits_own_link:
            for uid in self.peers:
                self._count_grant(uid)


@liveness_bug("renewal-granted-again", master=True, plan=_IDLE_CLUSTER_PLAN)
class GrantsAgain(Heartbeats):
    """
    Grants the same renewal whenever it arrives.

    Mistake: each copy of a dead master's last request starts the wait for its lease again. While
    somebody replays that request, nobody is elected.

    Rule: messages may be duplicated, and take arbitrarily long (Paxos Made Simple, 2.1), so one
    that has arrived before is no sign of life.

    Met: where every heartbeat resets the election timer, and heartbeats have no numbers.
    """

    @override
    def _is_repeated(self, request: RenewLease) -> bool:
        # super() recognizes a request that it has granted before, by its bid and its count.
        return False
