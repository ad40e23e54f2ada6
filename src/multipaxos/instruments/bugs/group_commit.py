"""
Deliberate bugs in group commit: servers send too soon, or save to disk too late.

Group commit (:mod:`multipaxos.speed.group_commit`) makes two exceptions to "save, then send". The
save of a decision may wait, and the master's Accept may *overtake* its save, which means that it is
sent first. Each bug here stretches an exception too far, or forgets that it exists.

The arguments of ``@bug`` only tell the simulator and the explorer how to find the bug quickly. See
:class:`~multipaxos.instruments.bugs.bug.Bug`.
"""

from functools import partial

from typing_extensions import override

from composable_paxos import LOWEST, Accept, Accepted, Message, Prepare, ProposalID, Resolution
from multipaxos.chain.links import DurableState, updates_in
from multipaxos.chain.messages import ChainMessage, Envelope
from multipaxos.chain.replicated_value import MASTERS_NUMBER, BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug, durability_bug
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    APPLIED_ONCE,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
)
from multipaxos.speed.hooks import SpeedHooks

_CRASHES_UNDER_LOAD = {
    "faults": "cruel",  # The highest fault level.
    "founded": True,  # The cluster is already bootstrapped.
    "rate": 15.0,  # Client requests per second.
    "seconds": 8.0,
}
_unsaved_vote_bug = partial(
    bug,
    breaks=(RESOLVED_MEANS_CHOSEN, SAVED_BEFORE_SENT),
    master=True,
    # An elected master crashes during one write, and no timer needs to fire.
    bounds={"writes": 1, "crashes": 1, "firings": 0, "elected": 1},
)
"""Declares a bug that counts a vote of the master before that vote is on its disk."""


@durability_bug("vote-saved-later")
class SavesVotesWithTheirLink(SpeedHooks):
    """
    Saves a link once: when it is decided.

    Mistake: the save of a decision may wait, so the server lets the save of its votes wait too. But
    after a crash, other servers can tell it the decision again. Nobody can tell it what it has
    promised or accepted.

    Rule: an acceptor records its response in stable storage before it sends the response (Paxos
    Made Simple, 2.5).

    Met: where a log is flushed when an entry commits, and not when it is appended.
    """

    @override
    def save_may_wait(self, saved: DurableState, state: DurableState) -> bool:
        is_at_same_link = state.instance == saved.instance  # So the change may be a vote.
        return is_at_same_link or super().save_may_wait(saved, state)


@durability_bug("prepare-before-save")
class PreparesBeforeSaving(SpeedHooks):
    """
    Asks for promises before it saves its own.

    Mistake: an Accept may be sent before its proposer's save, so the server sends a Prepare early
    too. But the number in an Accept is already on the disk, and the number in a Prepare is new.
    After a crash the server uses that number again, and proposes two values under it.

    Rule: each proposer remembers in stable storage the highest-numbered proposal that it has tried
    to issue (Paxos Made Simple, 2.5).

    Met: with candidates that ask for votes while their new term is still on its way to the disk.
    """

    @override
    def may_overtake_save(self, message: Message | ChainMessage) -> bool:
        return isinstance(message, Prepare) or super().may_overtake_save(message)


@_unsaved_vote_bug(
    "vote-left-behind",
    plan={"variety": 18, **_CRASHES_UNDER_LOAD},  # "variety" seeds a random configuration.
    unexplored=("brevity",),  # This optimization, a distinguished learner, would hide the bug.
    shortest={RESOLVED_MEANS_CHOSEN: (4, 452)},
)
class OvertakesTheDecidingVote(SpeedHooks):
    """
    Sends the results of a vote before saving it.

    Mistake: Accepts and answers may be sent before some saves, so the server sends them before
    every save. But the save may hold its own vote, and the quorum may need that vote. Then the link
    is not decided yet: a crash loses the vote, and another value may be chosen.

    Rule: a value is chosen when a majority has accepted it (Paxos Made Simple, 2.1), and an
    acceptance counts only if it survives a crash (2.5).

    Met: with leaders that count themselves for a commit before their own log is on the disk.
    """

    @override
    def may_overtake_save(self, message: Message | ChainMessage) -> bool:
        """Send any Accept before the save, even if that save holds the deciding vote."""
        return isinstance(message, Accept)

    @override
    def answers_may_overtake_save(self) -> bool:
        """Send any answer before the save, without super()."""
        return True


@_unsaved_vote_bug(
    "accept-as-vote", plan=_CRASHES_UNDER_LOAD, shortest={RESOLVED_MEANS_CHOSEN: (3, 209)}
)
class CountsTheMastersAccept(BaseReplicatedValue):
    """
    Counts the master's Accept as its vote.

    Mistake: a master accepts what it proposes, so a follower counts the master's vote beside its
    own. But the Accept is sent before the master's save. If the master crashes then, only one disk
    has the link, and another value may be chosen after the follower has answered its client.

    Rule: a learner counts acceptances (Paxos Made Simple, 2.3), and an acceptor sends one only
    after it has saved it (2.5).

    Met: where followers commit on their own, and the leader writes its log in parallel with them.
    """

    @override
    def receive_accept(self, message: Accept) -> None:
        super().receive_accept(message)
        proposal_id, link = message.proposal_id, message.value
        is_from_master = proposal_id.number == MASTERS_NUMBER and proposal_id.uid != self.uid
        if is_from_master and updates_in(link):
            made_up_vote = Accepted(acceptor=proposal_id.uid, proposal_id=proposal_id, value=link)
            self.take_later(made_up_vote)


@bug(
    "number-one-inherited",
    master=True,
    plan={"faults": "cruel"},
    bounds={"writes": 0, "crashes": 1, "firings": 2, "elected": 1},
    shortest={ONE_VALUE_PER_NUMBER: (2, 15)},
)
class UsesNumberOneOfAnEarlierLife(BaseReplicatedValue):
    """
    Uses number 1 where its disk has no promise.

    Mistake: a master skips the Prepare by proposing under the reserved number 1. After a restart,
    the server assumes that this number is unused, because its disk has no promise. But it may have
    sent an Accept and crashed before the save. Then number 1 stands for two values.

    Rule: a proposal is a number and one value (Paxos Made Simple, 2.2), also across a crash of its
    proposer (2.5). So a restarted master must win an election again before it uses number 1.
    Whatever it sent before the crash belongs to the links up to that election.

    Met: where a leader's term outlives its process, and its log is written in the background.
    """

    @override
    def start_round(self) -> None:
        """Use number 1 as master, without super()'s check for an election since the restart."""
        has_promised = self.paxos.state.promised_id != LOWEST
        if self.master == self.uid and not has_promised:
            number_one = ProposalID(MASTERS_NUMBER, self.uid)
            self.send_accept(self.paxos.skip_prepare(number_one, self.paxos.wish))
        else:
            super().start_round()


@bug(
    "guessed-value",
    breaks=(AGREEMENT, RESOLVED_MEANS_CHOSEN, APPLIED_ONCE, ONE_VALUE_PER_NUMBER, ONE_READER),
    master=True,
    bounds={"servers": 3, "proposers": 1, "writes": 1, "firings": 1, "elected": 1},
    unexplored=("group-commit", "forwarding"),
    shortest={AGREEMENT: (9, 13_616)},
)
class TakesItsValueForDecided(BaseReplicatedValue):
    """
    Assumes that what it accepted was decided.

    Mistake: a message about the next link names the proposal number that decided the current link,
    and leaves out the value. The server takes the value that it has accepted, without checking that
    it accepted the value under that number.

    Rule: what is chosen is a proposal: a number with its value (Paxos Made Simple, 2.3). A server
    that did not accept that number must ask for its value.

    Met: with followers that treat a commit index as proof that their own entry is committed,
    whatever its term.
    """

    @override
    def take_hint(self, envelope: Envelope) -> None:
        """Take the accepted value as decided, ignoring the number piggybacked on *envelope*."""
        acceptor = self.paxos.state
        is_about_next_link = envelope.instance == self.instance + 1
        has_accepted = acceptor.accepted_id > LOWEST
        if is_about_next_link and has_accepted:
            resolution = Resolution(
                proposal_id=acceptor.accepted_id,
                value=acceptor.accepted_value,
                acceptors=frozenset(),
            )
            self.resolve(resolution)
