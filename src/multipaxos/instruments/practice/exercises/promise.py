"""
Exercise: the student writes how an acceptor handles Prepare (phase 1b).

In the fixed cases, the acceptor is server B.
"""

from collections.abc import Iterator

from typing_extensions import override

from composable_paxos import AcceptorState, Nack, PaxosInstance, Prepare, Promise
from multipaxos.instruments.practice.acceptors import (
    A2,
    A3,
    B2,
    C3,
    HOLDS_X,
    acceptor_case,
    requests,
)
from multipaxos.instruments.practice.exercise import Case, Exercise, Orders
from multipaxos.instruments.practice.solution import Solution

SKELETON = '''\
"""
The acceptor's promise.

The rule (Paxos Made Simple, section 2.2, phase 1b): a proposer asks for a
promise to its number. An acceptor that has promised no higher number gives
it: from now on it accepts nothing below that number. With the promise it
reports the newest proposal that it has accepted, if there is one.

An acceptor that has promised a higher number refuses, and says which.
Messages get lost, so a proposer may ask again under the same number; it
gets the same promise again.
"""

from composable_paxos import Acceptor, AcceptorState, Nack, Prepare, Promise


def receive_prepare(acceptor: Acceptor, message: Prepare) -> Promise | Nack:
    """
    Answer *message*, and record in *acceptor.state* what must be
    remembered.

    message.proposal_id is the number asked for, such as 2.A. Numbers can be
    compared: 2.A < 2.B.
    acceptor.uid is this acceptor's name.
    acceptor.state is an AcceptorState: promised_id, accepted_id,
    accepted_value. It cannot be changed; give the acceptor a new one.

    Return one of these, with the arguments by name:
    Promise(acceptor=, proposal_id=, accepted_id=, accepted_value=)
    Nack(acceptor=, proposal_id=, promised_id=)
    """
    raise NotImplementedError
'''


def _variations() -> Iterator[Case]:
    hint = "Only the promised number decides. Whatever was accepted is kept and reported."
    return (acceptor_case(state, request, hint, uid="D") for state, request in requests(Prepare))


class Promising(PaxosInstance):
    """Single-decree Paxos with the student's handling of Prepare."""

    solution: Solution

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        self.note_proposal(message.proposal_id)
        reply: Promise | Nack = self.solution.ask(
            "receive_prepare", self, message, gives=(Promise, Nack)
        )
        return reply


EXERCISE = Exercise(
    title="The acceptor's promise",
    level=1,
    skeleton=SKELETON,
    functions=("receive_prepare",),
    cases=(
        acceptor_case(
            AcceptorState(),
            Prepare(proposal_id=A2),
            "The promise must be remembered, too: put a new AcceptorState into acceptor.state.",
        ),
        acceptor_case(
            AcceptorState(promised_id=C3),
            Prepare(proposal_id=A2),
            "2.A is lower than what was promised already.",
        ),
        acceptor_case(
            AcceptorState(promised_id=A2),
            Prepare(proposal_id=C3),
            "A higher number gets its own promise. And B has accepted nothing yet.",
        ),
        acceptor_case(
            AcceptorState(promised_id=A2),
            Prepare(proposal_id=A2),
            "The first answer may have been lost, so the same request gets the same answer.",
        ),
        acceptor_case(
            HOLDS_X,
            Prepare(proposal_id=C3),
            "C must hear of x, or it proposes a value of its own; and B must not forget it.",
        ),
        acceptor_case(
            AcceptorState(promised_id=A3, accepted_id=B2, accepted_value="x"),
            Prepare(proposal_id=C3),
            "What was accepted and what was promised are two numbers: report the accepted one.",
        ),
    ),
    variations=_variations,
    roles=Promising,  # The proposer, acceptor and learner that the servers run.
    # After the cases, the model checker tries every order of events.
    attacks=(
        Orders(hint="An acceptor's answer binds it: compare what it says with what it remembers."),
    ),
)
