"""
Deliberate bugs in pipelining: each class drops one rule of early votes.

:mod:`multipaxos.speed.pipelining` explains these rules.
"""

from dataclasses import replace
from functools import partial

from typing_extensions import override

from composable_paxos import LOWEST, Accept, AcceptorState, ProposalID
from multipaxos.chain.events import Reason, Refusal
from multipaxos.chain.links import EarlyVote, Link, Snapshot, tag_of
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    LINEARIZABLE,
    NOTHING_ENDS_EARLY,  # No TTL expires too soon.
    ONE_READER,  # At most one server relies on a lease.
    ONE_VALUE_PER_NUMBER,
    PROMISE_KEPT,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)
from multipaxos.speed.pipelining import AcceptEarly, AcceptedEarly, Pipelining

_PIPELINING_PLAN = {
    "extra": ("pipelining",),  # The protocol features to add.
    "without": ("heartbeats",),  # So that lease renewals are links in the window.
    "focus": "windows",  # The fault profile.
    "founded": True,  # The cluster is already bootstrapped.
    "seconds": 1.5,
    "rate": 80.0,  # Requests per second.
    "clients": 6,
}
_TWO_LINKS_IN_FLIGHT = {
    "elected": 1,  # Start with a master.
    "links": 3,
    "writes": 1,
    "swaps": 1,  # Conditional writes.
    "firings": 0,  # Timer expirations.
}
_pipelining_bug = partial(
    bug,
    master=True,
    plan=_PIPELINING_PLAN,
    bounds=_TWO_LINKS_IN_FLIGHT,
    unexplored=("group-commit",),  # It would hide the bugs from the model checker.
)
_pipelining_failover_bug = partial(
    bug,
    master=True,
    plan=_PIPELINING_PLAN,
    not_explored="it takes three servers, a rival and a window, which is too many states. "
    "multipaxos simulate finds it.",
)


@_pipelining_failover_bug(
    "early-vote-counted",
    breaks=(SAVED_BEFORE_SENT, RESOLVED_MEANS_CHOSEN, ONE_VALUE_PER_NUMBER, AGREEMENT),
)
class CountsVotesWithoutTheirCondition(Pipelining):
    """
    Counts early votes without their condition.

    Mistake: a quorum has voted for the next link, so the master takes it as decided. But another
    value won the link before it, and the voters have dropped their votes.

    Rule: an early vote counts only once the link before it is decided as its condition says.

    Met: where a deposed leader commits entries that it sent before it lost a slot to a rival.
    """

    @override
    def is_window_valid(self, first: EarlyVote, snapshot: Snapshot) -> bool:
        """Keep the window, without super()'s check of the condition."""
        return True


@_pipelining_bug(
    "early-vote-forgotten",
    breaks=(VALUE_IS_SAFE, AGREEMENT, ONE_VALUE_PER_NUMBER, RESOLVED_MEANS_CHOSEN),
    shortest={RESOLVED_MEANS_CHOSEN: (7, 1_420)},
)
class ForgetsEarlyVotes(Pipelining):
    """
    Begins every link without a vote.

    Mistake: each link begins with an empty acceptor, as it does without pipelining. The master has
    counted the early vote, but the next proposer hears nothing of it, and proposes another value.

    Rule: a promise reports the acceptor's last vote (Paxos Made Simple, 2.2). So an early vote
    whose condition holds becomes an acceptance before the server answers anything in that link.

    Met: where entries that came out of order wait in a buffer that an election does not read.
    """

    @override
    def promote_early_vote(self, *, learned: Link | None) -> AcceptorState:
        # super() turns the early vote into an acceptance. Discard that, and begin with no vote.
        super().promote_early_vote(learned=learned)
        return AcceptorState()


@_pipelining_failover_bug(
    "early-vote-skipped",
    breaks=(VALUE_IS_SAFE, AGREEMENT),
    # Without "replay" of missed links, servers catch up by snapshot.
    plan={**_PIPELINING_PLAN, "without": ("heartbeats", "replay")},
)
class ForgetsEarlyVotesInCatchUp(Pipelining):
    """
    Drops its early vote in a catch-up.

    Mistake: a snapshot replaces everything, so the server begins the next link without a vote. But
    the vote was for that very link, and the master may have counted it.

    Rule: an early vote takes effect however its server gets to the link. That is why a snapshot
    tells the tag of its last link.

    Met: where installing a snapshot truncates the whole log, including the entries behind it.
    """

    @override
    def promote_early_vote(self, *, learned: Link | None) -> AcceptorState:
        acceptor = super().promote_early_vote(learned=learned)
        # After a catch-up, *learned* is None.
        return AcceptorState() if learned is None else acceptor


@_pipelining_failover_bug(
    "void-vote-kept",
    breaks=(ONE_VALUE_PER_NUMBER, AGREEMENT, NOTHING_ENDS_EARLY, RESOLVED_MEANS_CHOSEN),
)
class KeepsVoidVotes(Pipelining):
    """
    Keeps an early vote with a false condition.

    Mistake: the server turns every early vote into an acceptance, whatever its condition. But if
    another value won the link before, number 1 may have another owner by now, or the same owner may
    use it for another value.

    Rule: one number stands for one value (Paxos Made Simple, 2.2). An early vote whose condition
    is false was never cast.

    Met: where a follower keeps the entries behind one that a new leader has overwritten.
    """

    @override
    def promote_early_vote(self, *, learned: Link | None) -> AcceptorState:
        # Take the early vote for this link before super() can check its condition and drop it.
        votes = [vote for vote in self.early_votes if vote.link == self.instance]
        acceptor = super().promote_early_vote(learned=learned)
        return votes[0].acceptance if votes else acceptor


@_pipelining_failover_bug(
    "late-accept-unchecked",
    breaks=(ONE_VALUE_PER_NUMBER, AGREEMENT, NOTHING_ENDS_EARLY),
    plan={**_PIPELINING_PLAN, "rate": 30.0},
)
class AcceptsLateRequestsUnchecked(Pipelining):
    """
    Ignores the condition of a late request.

    Mistake: the request is for the link in progress, so it is an ordinary Accept. But it was made
    for another history, and the master may since have used its number for another value.

    Rule: one number stands for one value (Paxos Made Simple, 2.2). A request with a false
    condition is void, whenever it arrives.

    Met: where a follower checks an entry's index, but not the term of the entry before it.
    """

    @override
    def early_refusal(self, proposal_id: ProposalID, message: AcceptEarly) -> Refusal | None:
        refusal = super().early_refusal(proposal_id, message)
        is_about_condition = refusal is not None and refusal.reason is Reason.CONDITION
        # Overrule a refusal for a false condition, and apply only the checks of an ordinary vote.
        return self.vote_refusal(proposal_id) if is_about_condition else refusal


@_pipelining_bug(
    "late-request-wins",
    breaks=(PROMISE_KEPT, AGREEMENT),
    shortest={PROMISE_KEPT: (8, 2_984)},
)
class AcceptsLateRequestsDespitePromise(Pipelining):
    """
    Accepts a late request despite a promise.

    Mistake: an early vote needs no look at promises, because there are none in a link to come. But
    this request came late, and a rival has been promised a higher number in the meantime.

    Rule: an acceptor accepts nothing below its promise (Paxos Made Simple, 2.2, P1a).

    Met: where a fast path for the leader's entries skips the check of the slow path.
    """

    @override
    def receive_late(self, message: Accept) -> None:
        if self.paxos.state.accepted_id == LOWEST:  # Nothing is accepted yet.
            # Erase the promise, so that the check in super() finds nothing to refuse.
            self.paxos.state = replace(self.paxos.state, promised_id=LOWEST)
        super().receive_late(message)


@_pipelining_failover_bug(
    "early-vote-of-any-tag", breaks=(SAVED_BEFORE_SENT, RESOLVED_MEANS_CHOSEN, AGREEMENT)
)
class CountsEarlyVotesOfAnyTag(Pipelining):
    """
    Counts a survivor's early vote for any value.

    Mistake: when the master fails, the surviving servers tell each other of their early votes. A
    peer has voted on this link under number 1, and so has this server, so it adds the two up. But
    the peer's vote was for another value, on a condition that has turned out false.

    Rule: a learner counts votes for one proposal (Paxos Made Simple, 2.3). An early vote counts
    only beside an acceptance of the same tag, which shows that its condition holds.

    Met: where acknowledgements name a slot, but not the entry in it.
    """

    @override
    def receive_accepted_early(self, envelope: Envelope, message: AcceptedEarly) -> None:
        if message.link == self.instance and self.paxos.state.accepted_id != LOWEST:
            # A tag identifies a value. Give the peer's vote the tag of the value accepted here, so
            # that the comparison in super() always succeeds.
            message = replace(message, tag=tag_of(self.paxos.state.accepted_value))
        super().receive_accepted_early(envelope, message)


@_pipelining_bug(
    "early-renewal-late",
    breaks=(ONE_READER, LINEARIZABLE),
    bounds={**_TWO_LINKS_IN_FLIGHT, "links": 4, "writes": 0, "firings": 1},
    shortest={ONE_READER: (13, 60_738)},
)
class TimesEarlyRenewalsLate(Pipelining):
    """
    Starts the lease of an early renewal late.

    Mistake: a round seems to begin when the master gets to its link. But the request left earlier,
    and the others have counted the lease since they voted for it.

    Rule: the holder counts from when it sent its request (Gray and Cheriton, Leases, 1989, 2).

    Met: where pipelining is added below a lease that was written for one request at a time.
    """

    @override
    def voted_early(self, link: Link) -> None:
        """Leave out super() at the master, which would start to measure the lease."""
        if self.master != self.uid:
            super().voted_early(link)

    @override
    def start_round(self) -> None:
        if self.window and self.window[0].link == self.instance:
            # The master has reached a link that it proposed early. Make the call that was left out
            # above, so that the lease is measured only from now.
            super().voted_early(self.window[0].value)
        super().start_round()
