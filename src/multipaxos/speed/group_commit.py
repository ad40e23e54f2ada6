"""
A strategy that defers saving decided links, and sends Accepts and answers before the save.

A vote is a promise or an acceptance. The strategy is safe for these reasons:

- What a server knows of decided links is true whether it is saved or not: a quorum has saved the
  acceptances that decided them. A server that goes back to its last vote has forgotten nothing that
  it promised; it learns the links again. So a decided link is saved with the next vote.
- An Accept states what its proposer wants, not what it has accepted. Its number must never stand
  for another value, even after a restart. An ordinary number was promised, durably, before the
  Prepare left. The master's number, 1, is used only after an election won since the last restart.
  So an Accept need not wait for its proposer's own save. The Accepted waits, like any other vote.
- Both hold only if saved votes have decided the earlier links. If this server cast the deciding
  vote in the same event, everything waits until that vote is saved.
"""

from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import Accept, AcceptorState, Message, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import DurableState, Link, Snapshot, initial_acceptor_state, new_votes
from multipaxos.chain.messages import ChainMessage
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.chain.strategy import Strategy
from multipaxos.speed.hooks import SpeedHooks

DECIDED_LINKS_MAX = 16
"""The maximum number of links decided between two saves."""


class GroupCommit(SpeedHooks):
    """
    Saves decided links with the next vote, and lets an Accept overtake its proposer's save.

    When no vote follows, decided links are saved after *settle_seconds*, or after DECIDED_LINKS_MAX
    links, so that a restarted server has little to catch up on.

    Invariant (SavedBeforeSent): a Promise or an Accepted leaves after the save of the vote.
    """

    # Not part of textbook ("plain") multi-Paxos, and only for clusters that elect a master.
    strategy = Strategy("group-commit", is_plain=False, for_masters=True)

    decided_links_max: ClassVar = DECIDED_LINKS_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.has_unsaved_vote = False
        """True if this server has left a link without saving its vote on it."""
        self._is_save_timer_running = False
        """True while the timer waits for the next vote."""
        self._is_save_overdue = False
        """True once that timer has fired, so that the next event saves."""

    @override
    def is_steady(self) -> bool:
        """Allow the fast path only if all votes are saved, and decided links may stay unsaved."""
        must_save = self.has_unsaved_vote or self._is_save_overdue or not self.decided_links_max
        return not must_save and super().is_steady()

    @override
    def save_may_wait(self, saved: DurableState, state: DurableState) -> bool:
        """Return whether only decided links are new, without super(), which never defers."""
        if (
            self._is_save_overdue
            or self.has_unsaved_vote
            or self.outbox.is_save_large
            or state.instance - saved.instance > self.decided_links_max
            or not _have_same_votes(saved, state)
        ):
            self._is_save_overdue = self.has_unsaved_vote = False
            return False
        self.save_later()
        return True

    def save_later(self) -> None:
        """Ensure that the decided links are saved even if no vote follows."""
        if not self._is_save_timer_running:
            self._is_save_timer_running = True
            self.set_timer(Timer.SETTLE, self.settings.settle_seconds)

    @override
    def may_overtake_save(self, message: Message | ChainMessage) -> bool:
        """Let an Accept overtake the save, without super(), which allows nothing."""
        return (
            isinstance(message, Accept)
            and not self.has_unsaved_vote
            and self._is_promised(message.proposal_id)
        )

    @override
    def answers_may_overtake_save(self) -> bool:
        """
        Answer before the save unless a vote of this event helped to decide; super() never does.

        An answer concerns an earlier link, while the save holds votes on the current one.
        """
        return not self.has_unsaved_vote

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        # Advancing discards the votes on this link, including early (pipelined) votes. A vote that
        # was cast in this very event has not been saved yet.
        saved = self.saved
        old_instance = self.instance
        if (
            saved is None
            or self.paxos.state != _acceptor_at(saved, old_instance, self.snapshot)
            or any(
                vote.link <= instance and vote not in saved.early_votes for vote in self.early_votes
            )
        ):
            self.has_unsaved_vote = True
        super().advance_instance(instance, snapshot, learned=learned)

    def timeout_settle(self) -> None:
        """Save the decided links, since no vote has triggered a save."""
        self._is_save_timer_running = False
        self._is_save_overdue = self.durable is not self.saved

    def _is_promised(self, proposal_id: ProposalID) -> bool:
        """Return whether a restart cannot make this server reuse *proposal_id* in this instance."""
        if proposal_id.number == MASTERS_NUMBER:
            return True
        return (
            self.saved is not None
            and proposal_id <= _acceptor_at(self.saved, self.instance, self.snapshot).promised_id
        )


def _have_same_votes(saved: DurableState, state: DurableState) -> bool:
    """Return whether going back from *state* to *saved* takes no vote back."""
    return (
        state.acceptor == _acceptor_at(saved, state.instance, state.snapshot)
        and not new_votes(saved.early_votes, state.early_votes)
        and state.votes_from == saved.votes_from
        and state.founding == saved.founding
        and state.founders == saved.founders
        and state.birth == saved.birth
    )


def _acceptor_at(saved: DurableState, instance: int, snapshot: Snapshot) -> AcceptorState:
    """Return the votes in *saved* on *instance*, which begins with *snapshot*."""
    if saved.instance == instance:
        return saved.acceptor
    return initial_acceptor_state(instance, snapshot, saved.early_votes)
