"""Exercise: the student writes how an acceptor handles Accept (phase 2b)."""

from collections.abc import Iterator

from typing_extensions import override

from composable_paxos import Accept, Accepted, AcceptorState, Nack, PaxosInstance
from multipaxos.instruments.practice.acceptors import (
    A2,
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


def _variations() -> Iterator[Case]:
    """Generate more cases, to catch a solution that hard-codes the answers."""
    hint = "Only the promised number decides, whatever the values are."
    return (acceptor_case(state, request, hint, uid="D") for state, request in requests(Accept))


class Accepting(PaxosInstance):
    """Single-decree Paxos with the student's handling of Accept."""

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
            AcceptorState(promised_id=A2),
            Accept(proposal_id=A2, value="y"),
            "What is accepted is remembered: its number, and its value.",
        ),
        acceptor_case(
            AcceptorState(promised_id=C3),
            Accept(proposal_id=A2, value="y"),
            "B has promised C to accept nothing below 3.C.",
        ),
        acceptor_case(
            AcceptorState(),
            Accept(proposal_id=A2, value="y"),
            "Accepting 2.A also promises it: otherwise a lower number could follow.",
        ),
        acceptor_case(
            HOLDS_X,
            Accept(proposal_id=C3, value="y"),
            "An acceptor may accept many times. It is the proposers' job not to lose a chosen "
            "value.",
        ),
        acceptor_case(
            AcceptorState(promised_id=A2, accepted_id=A2, accepted_value="y"),
            Accept(proposal_id=A2, value="y"),
            "The first answer may have been lost, so the same request gets the same answer.",
        ),
        acceptor_case(
            AcceptorState(promised_id=B2, accepted_id=B2, accepted_value="x"),
            Accept(proposal_id=A2, value="y"),
            "Numbers are compared first, then names: 2.A is lower than 2.B.",
        ),
    ),
    variations=_variations,
    roles=Accepting,  # The class that acts as proposer, acceptor and learner.
    # Finally, the model checker tries the solution in every order of events.
    attacks=(
        Orders(
            hint="Between the promise and the request to accept, a higher number may have come."
        ),
    ),
)
