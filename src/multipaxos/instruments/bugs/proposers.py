"""Proposers that are wrong on purpose."""

from dataclasses import replace
from typing import Any

from typing_extensions import override

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    Nack,
    PaxosInstance,
    Prepare,
    Promise,
)
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    ONE_VALUE_PER_NUMBER,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)


@bug("no-phase-one", shortest={VALUE_IS_SAFE: (1, 2), AGREEMENT: (4, 33)})
class SkipsPhaseOne(PaxosInstance):
    """
    Sends Accept without asking for promises.

    Mistake: a server that believes it is the leader sends Accept requests right away, under a new
    number. Two that do so overwrite each other's chosen value.

    Rule: a proposer sends an Accept only after a quorum has promised its number, with the value
    that these promises bind it to (Paxos Made Simple, 2.2, P2c). Phase 1 may be left out only at a
    number below which nothing can have been accepted, and which has one owner.

    Met: in replication with a "leader" that an operator, a load balancer or a lock service appoints
    while the old one still runs.
    """

    @override
    def prepare(self) -> Prepare:
        proposal_id = super().prepare().proposal_id
        # The caller broadcasts whatever this method returns. So it sends an Accept for the
        # proposer's own value, its wish, where a Prepare belongs.
        return self.skip_prepare(proposal_id, self.wish)  # type: ignore[return-value]


@bug(
    "changed-mind",
    plan={"faults": "rough", "rate": 4.0},
    shortest={ONE_VALUE_PER_NUMBER: (8, 2_260), AGREEMENT: (9, 5_192)},
)
class ChangesItsMind(PaxosInstance):
    """
    Changes its value when a late promise comes.

    Mistake: promises still count after the Accept was sent. One proposal number then carries two
    values, and acceptors that accepted "the same proposal" have accepted different things.

    Rule: a proposal is a number and one value (Paxos Made Simple, 2.2); the promises of one quorum
    determine it, and those that come later change nothing.

    Met: in implementations that recompute the value for each retransmission of the Accept.
    """

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        if message.proposal_id == self.proposal_id and message.accepted_id > self.adopted_id:
            # Forget that the Accept was sent. super() then adopts the reported value, and returns
            # a second Accept under the same number.
            self.asked_to_accept = False
        return super().receive_promise(message)


@bug(
    "forgotten-numbers",
    breaks=(ONE_VALUE_PER_NUMBER, SAVED_BEFORE_SENT, AGREEMENT),
    bounds={"proposers": 1, "rounds": 2, "crashes": 1},
    shortest={ONE_VALUE_PER_NUMBER: (9, 792), AGREEMENT: (11, 1_655)},
)
class ForgetsItsNumbers(PaxosInstance):
    """
    Restarts its numbering after a restart.

    Mistake: the proposer counts from scratch after each restart, without asking its own acceptor,
    which knows better. It mistakes promises and values still in flight from before for current
    ones. Here the server's acceptor also refuses the server's own requests, because it would
    otherwise save their numbers.

    Rule: different proposals have different numbers; each proposer remembers in stable storage the
    highest number that it has used (Paxos Made Simple, 2.5).

    Met: where proposers run as separate processes and nobody gave them a disk; and where numbers
    come from a clock that was set back.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """Start with no number seen, whatever the saved state has promised."""
        super().__init__(*arguments, **options)
        self.highest_seen = LOWEST

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        # Refusing its own requests keeps their numbers off the disk, as if the proposer had none.
        if message.proposal_id.uid == self.uid:
            return self.nack(message.proposal_id)
        return super().receive_prepare(message)

    @override
    def receive_accept(self, message: Accept) -> Accepted | Nack:
        if message.proposal_id.uid == self.uid:
            return self.nack(message.proposal_id)
        return super().receive_accept(message)


@bug(
    "own-value",
    plan={"faults": "rough", "rate": 4.0},
    shortest={VALUE_IS_SAFE: (6, 328), AGREEMENT: (8, 2_007)},
)
class KeepsItsOwnValue(PaxosInstance):
    """
    Sends its own value, whatever was accepted.

    Mistake: the proposer reads its promises only as permission to continue. What an acceptor
    reports may be chosen already; the proposer's own value then becomes a second one.

    Rule: the value of a proposal is that of the highest-numbered one among those accepted, and free
    only if the promises report none (Paxos Made Simple, 2.2, P2c).

    Met: in homemade two-phase "voting", where winning the vote is mistaken for the right to write
    one's own value. It is the best known misreading of Paxos.
    """

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        # Erase what the acceptor reports. super() then finds no value to adopt, and sends its own.
        without_acceptance = replace(message, accepted_id=LOWEST, accepted_value=None)
        return super().receive_promise(without_acceptance)


@bug(
    "any-value",
    breaks=(VALUE_IS_SAFE, AGREEMENT),
    plan={"focus": "rounds", "founded": True, "seconds": 1.0, "rate": 20.0},
    bounds={"rounds": 2},
    shortest={VALUE_IS_SAFE: (9, 74_833)},
)
class AdoptsAnyValue(PaxosInstance):
    """
    Adopts any reported value, not the highest.

    Mistake: the proposer knows that it must adopt an accepted value, but not that it matters which
    one. It takes the last one reported, so a value that only a minority accepted long ago can
    displace the chosen one.

    Rule: of the values that the promises report, the one with the highest number binds (Paxos Made
    Simple, 2.2, P2c); lower ones were proposed by those who did not see it chosen.

    Met: in code that keeps "the accepted value" of a round in one variable which each promise
    overwrites. Tests rarely find it: it takes three rounds, with their messages in the right order.
    """

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        if message.accepted_id > LOWEST and not self.asked_to_accept:
            # super() adopts a reported value only if its number is above adopted_id. After this
            # reset, every report passes that test and overwrites the one before it.
            self.adopted_id = LOWEST
        return super().receive_promise(message)


@bug("doubled-promise", shortest={VALUE_IS_SAFE: (2, 4), AGREEMENT: (6, 859)})
class CountsPromisesTwice(PaxosInstance):
    """
    Counts promises, not who gave them.

    Mistake: a promise that the network duplicated, or that answers a repeated Prepare, is counted
    twice. A quorum of messages may be one server.

    Rule: a quorum is a set of acceptors, and any two have one in common (Paxos Made Simple, 2.1);
    messages can be duplicated (2.1) and repeating one must change nothing.

    Met: in many first implementations: ``promises += 1``.
    """

    promises = 0

    @override
    def prepare(self) -> Prepare:
        self.promises = 0
        return super().prepare()

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        # super() keeps a set of those who have promised, and waits until that set is a quorum.
        accept = super().receive_promise(message)
        if message.proposal_id == self.proposal_id and not self.asked_to_accept:
            self.promises += 1
            if self.promises >= self.quorums.promise_size and self.value is not None:
                self.asked_to_accept = True
                return Accept(proposal_id=self.proposal_id, value=self.value)
        return accept
