"""
Deliberate bugs in group commit: servers send too soon, or save to disk too late.

Here, a life is one run of a server's process.
"""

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


@durability_bug("vote-saved-later")
class SavesVotesWithTheirLink(SpeedHooks):
    """
    Saves a link once: when it is decided.

    Mistake: the save of a decision may wait, so the server lets the save of its votes wait too, and
    saves once for each link. But a decision can be relearned from others, and a server's own
    promise cannot.

    Rule: an acceptor records its response in stable storage before it sends the response (Paxos
    Made Simple, 2.5).

    Met: where a log is flushed when an entry commits, and not when it is appended.
    """

    @override
    def save_may_wait(self, saved: DurableState, state: DurableState) -> bool:
        # Put off every save, even of a vote, while the server is at the link that it last saved.
        return state.instance == saved.instance or super().save_may_wait(saved, state)


@durability_bug("prepare-before-save")
class PreparesBeforeSaving(SpeedHooks):
    """
    Asks for promises before it saves its own.

    Mistake: an Accept need not wait for its proposer's save, so neither does a Prepare. But an
    Accept's number was saved earlier, while a Prepare's is promised in the same event. After a
    crash the server reuses its numbers, and proposes two values under one number.

    Rule: each proposer remembers in stable storage the highest-numbered proposal that it has tried
    to issue (Paxos Made Simple, 2.5).

    Met: with candidates that ask for votes while their new term is still on its way to the disk.
    """

    @override
    def may_overtake_save(self, message: Message | ChainMessage) -> bool:
        return isinstance(message, Prepare) or super().may_overtake_save(message)


@bug(
    "vote-left-behind",
    breaks=(RESOLVED_MEANS_CHOSEN, SAVED_BEFORE_SENT),
    master=True,  # The servers elect a master.
    plan={
        "variety": 18,  # The seed of a random configuration, as in swarm testing.
        "faults": "cruel",  # The highest fault level.
        "founded": True,  # The cluster is already bootstrapped.
        "rate": 15.0,  # Client requests per second.
        "seconds": 8.0,
    },
    # "firings" counts timer expirations, and "elected" starts with a master in place.
    bounds={"writes": 1, "crashes": 1, "firings": 0, "elected": 1},
    # The model checker omits this optimization (a distinguished learner), which would hide the bug.
    unexplored=("brevity",),
    shortest={RESOLVED_MEANS_CHOSEN: (4, 452)},
)
class OvertakesTheDecidingVote(SpeedHooks):
    """
    Sends the results of a vote before saving it.

    Mistake: an Accept or an answer may precede some saves, so it precedes all. If this server's own
    vote in the same event completes the quorum, the link is not decided yet: a crash loses that
    vote, and another value may be chosen.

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


@bug(
    "accept-as-vote",
    breaks=(RESOLVED_MEANS_CHOSEN, SAVED_BEFORE_SENT),
    master=True,
    plan={"faults": "cruel", "founded": True, "rate": 15.0, "seconds": 8.0},
    bounds={"writes": 1, "crashes": 1, "firings": 0, "elected": 1},
    shortest={RESOLVED_MEANS_CHOSEN: (3, 209)},
)
class CountsTheMastersAccept(BaseReplicatedValue):
    """
    Counts the master's Accept as its vote.

    Mistake: a master accepts what it proposes, so a follower adds its own vote and has two. But the
    Accept leaves before the master's save. If the master crashes then, only one disk has the link,
    and another value may be chosen after the follower has answered its client.

    Rule: a learner counts acceptances (Paxos Made Simple, 2.3), and an acceptor sends one only
    after it has saved it (2.5).

    Met: where followers commit on their own, and the leader writes its log in parallel with them.
    """

    @override
    def receive_accept(self, message: Accept) -> None:
        super().receive_accept(message)
        number = message.proposal_id
        if number.number == MASTERS_NUMBER and number.uid != self.uid and updates_in(message.value):
            # Make up an Accepted from the master, and handle it as if it had arrived.
            self.take_later(Accepted(acceptor=number.uid, proposal_id=number, value=message.value))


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

    Mistake: the server assumes that number 1 is unused because its acceptor has promised nothing.
    That held while an Accept waited for its proposer's save. Now an earlier life may have sent one
    and crashed before saving, so number 1 stands for two values.

    Rule: a proposal is a number and one value (Paxos Made Simple, 2.2), also across a crash of its
    proposer (2.5). Number 1 requires a bid from the current life: any request of an earlier life
    was sent before that bid was chosen.

    Met: where a leader's term outlives its process, and its log is written in the background.
    """

    @override
    def start_round(self) -> None:
        """Use number 1 as master, without super()'s check for an election since the restart."""
        if self.master == self.uid and self.paxos.state.promised_id == LOWEST:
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

    Mistake: a message for the next link gives the number that decided this one, but not the value,
    since all were asked to accept it. The server has accepted something here, and does not check
    that it was under that number.

    Rule: what is chosen is a proposal: a number with its value (Paxos Made Simple, 2.3). A server
    that did not accept that number must ask for its value.

    Met: with followers that treat a commit index as proof that their own entry is committed,
    whatever its term.
    """

    @override
    def take_hint(self, envelope: Envelope) -> None:
        """Take the accepted value as decided, ignoring the number piggybacked on *envelope*."""
        acceptor = self.paxos.state
        if envelope.instance == self.instance + 1 and acceptor.accepted_id > LOWEST:
            resolution = Resolution(
                proposal_id=acceptor.accepted_id,
                value=acceptor.accepted_value,
                acceptors=frozenset(),
            )
            self.resolve(resolution)
