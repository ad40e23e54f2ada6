"""The acceptor's acceptance: phase 2b."""

from collections.abc import Iterator
from itertools import product

from typing_extensions import override

from composable_paxos import Accept, Accepted, AcceptorState, Nack, PaxosInstance, ProposalID
from multipaxos.instruments.practice.acceptors import (
    NUMBERS,
    VALUES,
    acceptor_case,
    acceptor_states,
    describe_acceptor,
)
from multipaxos.instruments.practice.exercise import Case, Exercise, Orders
from multipaxos.instruments.practice.solution import Solution
from multipaxos.instruments.practice.words import in_words

SKELETON = '''\
"""
The acceptor's acceptance.

The rule (Paxos Made Simple, section 2.2, phase 2b): an acceptor that is
asked to accept a proposal accepts it, unless it has promised a higher
number. It need not have promised this very number.

Accepting a number also promises it: from then on, lower numbers are too
late.
"""

from composable_paxos import Accept, Accepted, Acceptor, AcceptorState, Nack


def receive_accept(acceptor: Acceptor, message: Accept) -> Accepted | Nack:
    """
    Answer *message*, and record in *acceptor.state* what must be
    remembered.

    message.proposal_id is the proposal's number, such as 2.A, and
    message.value its value.
    acceptor.uid is this acceptor's name.
    acceptor.state is an AcceptorState: promised_id, accepted_id,
    accepted_value. It cannot be changed; give the acceptor a new one.

    Return one of these, with the arguments by name:
    Accepted(acceptor=, proposal_id=, value=)
    Nack(acceptor=, proposal_id=, promised_id=)
    """
    raise NotImplementedError
'''

A2, B2, C3 = ProposalID(2, "A"), ProposalID(2, "B"), ProposalID(3, "C")


def _variations() -> Iterator[Case]:
    for state, asked, value in product(acceptor_states(), NUMBERS, VALUES):
        if asked == state.accepted_id and value != state.accepted_value:
            continue  # A number has one value.
        yield acceptor_case(
            f"{describe_acceptor('D', state)} {asked.uid} asks it to accept {in_words(value)} "
            f"under {asked}.",
            state,
            Accept(proposal_id=asked, value=value),
            "Only the promised number decides, whatever the values are.",
            uid="D",
        )


class Accepting(PaxosInstance):
    """Roles whose acceptor accepts as the *solution* does."""

    solution: Solution

    @override
    def receive_accept(self, message: Accept) -> Accepted | Nack:
        self.note_proposal(message.proposal_id)
        reply: Accepted | Nack = self.solution.ask(
            "receive_accept", self, message, gives=(Accepted, Nack)
        )
        return reply


EXERCISE = Exercise(
    title="The acceptor's acceptance",
    level=2,
    skeleton=SKELETON,
    functions=("receive_accept",),
    cases=(
        acceptor_case(
            "B has promised 2.A. A asks it to accept y under 2.A.",
            AcceptorState(promised_id=A2),
            Accept(proposal_id=A2, value="y"),
            "What is accepted is remembered: its number, and its value.",
        ),
        acceptor_case(
            "B has promised 3.C. A asks it to accept y under 2.A.",
            AcceptorState(promised_id=C3),
            Accept(proposal_id=A2, value="y"),
            "B has promised C to accept nothing below 3.C.",
        ),
        acceptor_case(
            "B has promised nothing: A's Prepare was lost. A asks it to accept y under 2.A.",
            AcceptorState(),
            Accept(proposal_id=A2, value="y"),
            "Accepting 2.A also promises it: otherwise a lower number could follow.",
        ),
        acceptor_case(
            "B has accepted x under 2.A. C asks it to accept y under 3.C.",
            AcceptorState(promised_id=A2, accepted_id=A2, accepted_value="x"),
            Accept(proposal_id=C3, value="y"),
            "An acceptor may accept many times. It is the proposers' job not to lose a chosen "
            "value.",
        ),
        acceptor_case(
            "B has accepted y under 2.A, and A asks for that once more.",
            AcceptorState(promised_id=A2, accepted_id=A2, accepted_value="y"),
            Accept(proposal_id=A2, value="y"),
            "The first answer may have been lost, so the same request gets the same answer.",
        ),
        acceptor_case(
            "B has accepted x under 2.B. A asks it to accept y under 2.A.",
            AcceptorState(promised_id=B2, accepted_id=B2, accepted_value="x"),
            Accept(proposal_id=A2, value="y"),
            "Numbers are compared first, then names: 2.A is lower than 2.B.",
        ),
    ),
    variations=_variations,
    roles=Accepting,
    attacks=(
        Orders(
            hint="Between the promise and the request to accept, a higher number may have come."
        ),
    ),
)
