"""The acceptor's promise: phase 1b."""

from collections.abc import Iterator
from itertools import product

from typing_extensions import override

from composable_paxos import AcceptorState, Nack, PaxosInstance, Prepare, Promise, ProposalID
from multipaxos.instruments.practice.acceptors import (
    NUMBERS,
    acceptor_case,
    acceptor_states,
    describe_acceptor,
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

A2, A3, B2, C3 = ProposalID(2, "A"), ProposalID(3, "A"), ProposalID(2, "B"), ProposalID(3, "C")


def _variations() -> Iterator[Case]:
    for state, asked in product(acceptor_states(), NUMBERS):
        yield acceptor_case(
            f"{describe_acceptor('D', state)} {asked.uid} asks for a promise to {asked}.",
            state,
            Prepare(proposal_id=asked),
            "Only the promised number decides. Whatever was accepted is kept and reported.",
            uid="D",
        )


class Promising(PaxosInstance):
    """Roles whose acceptor promises as the *solution* does."""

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
            "B has promised nothing yet. A asks for a promise to 2.A.",
            AcceptorState(),
            Prepare(proposal_id=A2),
            "The promise must be remembered, too: put a new AcceptorState into acceptor.state.",
        ),
        acceptor_case(
            "B has promised 3.C. A asks for a promise to 2.A.",
            AcceptorState(promised_id=C3),
            Prepare(proposal_id=A2),
            "2.A is lower than what was promised already.",
        ),
        acceptor_case(
            "B has promised 2.A. C asks for a promise to 3.C.",
            AcceptorState(promised_id=A2),
            Prepare(proposal_id=C3),
            "A higher number gets its own promise. And B has accepted nothing yet.",
        ),
        acceptor_case(
            "B has promised 2.A, and A asks for that once more.",
            AcceptorState(promised_id=A2),
            Prepare(proposal_id=A2),
            "The first answer may have been lost, so the same request gets the same answer.",
        ),
        acceptor_case(
            "B has accepted x under 2.A. C asks for a promise to 3.C.",
            AcceptorState(promised_id=A2, accepted_id=A2, accepted_value="x"),
            Prepare(proposal_id=C3),
            "C must hear of x, or it proposes a value of its own; and B must not forget it.",
        ),
        acceptor_case(
            "B has accepted x under 2.B, and has promised 3.A since. C asks for a promise to 3.C.",
            AcceptorState(promised_id=A3, accepted_id=B2, accepted_value="x"),
            Prepare(proposal_id=C3),
            "What was accepted and what was promised are two numbers: report the accepted one.",
        ),
    ),
    variations=_variations,
    roles=Promising,
    attacks=(
        Orders(hint="An acceptor's answer binds it: compare what it says with what it remembers."),
    ),
)
