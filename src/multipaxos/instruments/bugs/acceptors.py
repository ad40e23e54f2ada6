"""Acceptors that are wrong on purpose."""

from dataclasses import dataclass, replace

from typing_extensions import override

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    PaxosInstance,
    Prepare,
    Promise,
)
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    AGREEMENT,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)


@bug(
    "silent-promise",
    plan={"faults": "rough", "rate": 4.0},
    shortest={VALUE_IS_SAFE: (6, 314), AGREEMENT: (8, 1_741)},
)
class PromisesWithoutReport(PaxosInstance):
    """
    Promises without saying what it accepted.

    Mistake: the promise carries only the number. The proposer reads that as "nothing accepted" and
    sends its own value, although another may be chosen.

    Rule: a promise reports the highest-numbered proposal that the acceptor has accepted (Paxos Made
    Simple, 2.2, phase 1b). That is what makes P2c possible at all.

    Met: where phase 1 was copied from lock services and leader elections, whose answer is yes
    or no; and where the accepted value is dropped because it "does not fit into the datagram".
    """

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        reply = super().receive_prepare(message)
        if isinstance(reply, Promise):
            # These are the fields of an acceptor that has accepted nothing.
            return replace(reply, accepted_id=LOWEST, accepted_value=None)
        return reply


@bug(
    "forgetful-acceptor",
    shortest={SAVED_BEFORE_SENT: (1, 2), VALUE_IS_SAFE: (3, 11), AGREEMENT: (8, 2_186)},
)
class PromisesWithoutRecord(PaxosInstance):
    """
    Answers with a promise it does not record.

    Mistake: the acceptor remembers what it accepted, not what it promised. It then accepts a
    proposal that it promised to ignore, and the proposer holding that promise never finds out.

    Rule: an acceptor remembers the highest number that it has promised, and accepts nothing below
    it (Paxos Made Simple, 2.2, P1a); also across a crash (2.3).

    Met: where "only data" is worth a disk write, and a promise is treated as just a message.
    """

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        before = self.state
        reply = super().receive_prepare(message)
        # super() has recorded the promise. Undo that, but send the reply all the same.
        self.state = before
        return reply


@bug(
    "gullible-acceptor",
    shortest={PROMISE_KEPT: (5, 108), VALUE_IS_SAFE: (6, 403), AGREEMENT: (8, 2_682)},
)
class AcceptsAnything(PaxosInstance):
    """
    Accepts without checking its promise.

    Mistake: the number is checked on Prepare, but not again on Accept. A delayed Accept overwrites
    what was chosen in the meantime.

    Rule: an acceptor accepts a proposal unless it has promised a higher number (Paxos Made Simple,
    2.2, P1a and phase 2b).

    Met: where followers apply the leader's writes as they arrive, and elections take a separate
    path. A garbage collection pause in the leader exposes it.
    """

    @override
    def receive_accept(self, message: Accept) -> Accepted | Nack:
        # The correct acceptor returns a Nack if the number is below its promise. This one accepts.
        self.note_proposal(message.proposal_id)
        self.state = AcceptorState(
            promised_id=max(self.state.promised_id, message.proposal_id),
            accepted_id=message.proposal_id,
            accepted_value=message.value,
        )
        return Accepted(acceptor=self.uid, proposal_id=message.proposal_id, value=message.value)


@dataclass(frozen=True, slots=True, kw_only=True)
class _UncheckedState(AcceptorState):
    """An acceptor's state, without the assertion that would catch the mistake."""

    @override
    def __post_init__(self) -> None:
        """Assert nothing."""


@bug("promise-left-behind", shortest={ACCEPTED_WITHIN_PROMISE: (4, 37)})
class AcceptsAboveItsPromise(PaxosInstance):
    """
    Accepts a number without promising it.

    Mistake: the acceptor accepts a number above its promise, but does not raise the promise. It can
    then promise or accept a number between the two, and so accept a lower one after a higher one.

    Rule: to accept a proposal is to promise its number: an acceptor never accepts below a number
    that it has accepted (Paxos Made Simple, 2.2, P1a; in Lamport's specification Phase2b sets
    maxBal as well).

    Met: in the program that this project descends from, where a restart led to two chosen values;
    and wherever acceptances and promises are stored in two places.
    """

    @override
    def receive_accept(self, message: Accept) -> Accepted | Nack:
        promised_id = self.state.promised_id
        reply = super().receive_accept(message)
        if isinstance(reply, Accepted):
            # super() has raised the promise, so put the old one back. AcceptorState asserts that
            # nothing is accepted above the promise; _UncheckedState leaves that assertion out.
            self.state = _UncheckedState(
                promised_id=promised_id, accepted_id=reply.proposal_id, accepted_value=reply.value
            )
        return reply
