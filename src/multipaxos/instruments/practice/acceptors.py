"""Build test cases that compare a student's Paxos acceptor with the real acceptor."""

from collections.abc import Iterator
from itertools import combinations_with_replacement, product
from typing import TypeAlias

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    Acceptor,
    AcceptorState,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.instruments.practice.exercise import FALSY_VALUES, Case
from multipaxos.instruments.practice.solution import Solution
from multipaxos.instruments.practice.words import in_words

Request: TypeAlias = Prepare | Accept
Reply: TypeAlias = Promise | Accepted | Nack

PROPOSAL_IDS = (ProposalID(2, "C"), ProposalID(3, "A"), ProposalID(3, "C"), ProposalID(10, "A"))
"""In ascending order, which differs from their order by server name and as strings."""
VALUES = ("x", *FALSY_VALUES)
A2 = ProposalID(2, "A")
B2 = ProposalID(2, "B")
A3 = ProposalID(3, "A")
C3 = ProposalID(3, "C")
HOLDS_X = AcceptorState(promised_id=A2, accepted_id=A2, accepted_value="x")


def requests(kind: type[Request]) -> Iterator[tuple[AcceptorState, Request]]:
    """Yield each state over PROPOSAL_IDS and VALUES, with each possible request of this *kind*."""
    for accepted, promised in combinations_with_replacement((LOWEST, *PROPOSAL_IDS), 2):
        accepted_values = (None,) if accepted == LOWEST else VALUES
        for accepted_value, proposal_id in product(accepted_values, PROPOSAL_IDS):
            state = AcceptorState(
                promised_id=promised, accepted_id=accepted, accepted_value=accepted_value
            )
            if kind is Prepare:
                yield state, Prepare(proposal_id=proposal_id)
                continue
            # A proposal id is never used for two values.
            proposed_values = (accepted_value,) if proposal_id == accepted else VALUES
            for value in proposed_values:
                yield state, Accept(proposal_id=proposal_id, value=value)


def situation_of(uid: str, state: AcceptorState, request: Request) -> str:
    """Describe the *state* of the acceptor *uid*, and the *request* that it receives."""
    promised = "nothing yet" if state.promised_id == LOWEST else state.promised_id
    state_clause = f"promised {promised}"
    if state.accepted_id != LOWEST:
        state_clause += (
            f", and has accepted {in_words(state.accepted_value)} under {state.accepted_id}"
        )
    proposal_id = request.proposal_id
    request_clause = f"for a promise to {proposal_id}"
    if isinstance(request, Accept):
        request_clause = f"it to accept {in_words(request.value)} under {proposal_id}"
    return f"{uid} has {state_clause}. {proposal_id.uid} asks {request_clause}."


def right_answer(uid: str, state: AcceptorState, request: Request) -> tuple[Reply, AcceptorState]:
    """Return the reply of the real acceptor, and its state afterwards."""
    acceptor = Acceptor(uid, state)
    if isinstance(request, Prepare):
        return acceptor.receive_prepare(request), acceptor.state
    return acceptor.receive_accept(request), acceptor.state


def acceptor_case(state: AcceptorState, request: Request, hint: str, *, uid: str = "B") -> Case:
    """Return a test case: in *state*, the solution must handle *request* like the real acceptor."""
    function = f"receive_{type(request).__name__.lower()}"
    vote_type = Promise if isinstance(request, Prepare) else Accepted

    def ask(solution: Solution) -> object:
        acceptor = Acceptor(uid, state)
        # Call the student's function; *gives* lists the allowed return types.
        reply = solution.ask(function, acceptor, request, gives=(vote_type, Nack))
        return reply, acceptor.state

    answer = right_answer(uid, state, request)
    return Case(situation=situation_of(uid, state, request), ask=ask, answer=answer, hint=hint)
