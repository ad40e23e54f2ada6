"""For the exercises about acceptors: every state over a few numbers and values, and cases."""

from collections.abc import Iterator
from itertools import combinations_with_replacement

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

NUMBERS = (ProposalID(1, "C"), ProposalID(2, "A"), ProposalID(2, "C"), ProposalID(10, "A"))
"""In ascending order, which is neither that of their names nor that of their texts."""
VALUES = ("x", *FALSY_VALUES)


def acceptor_states() -> Iterator[AcceptorState]:
    """Yield all states with NUMBERS and VALUES, those that have accepted nothing first."""
    for accepted, promised in combinations_with_replacement((LOWEST, *NUMBERS), 2):
        for value in (None,) if accepted == LOWEST else VALUES:
            yield AcceptorState(promised_id=promised, accepted_id=accepted, accepted_value=value)


def describe_acceptor(uid: str, state: AcceptorState) -> str:
    """Return a sentence about what the acceptor *uid* has promised and accepted."""
    promised = "nothing" if state.promised_id == LOWEST else state.promised_id
    if state.accepted_id == LOWEST:
        return f"{uid} has promised {promised}."
    accepted = f"{in_words(state.accepted_value)} under {state.accepted_id}"
    return f"{uid} has promised {promised}, and has accepted {accepted}."


def acceptor_case(
    situation: str, state: AcceptorState, message: Prepare | Accept, hint: str, *, uid: str = "B"
) -> Case:
    """Return the case that an acceptor in *state* gets *message*, and acts as the real one does."""
    function = f"receive_{type(message).__name__.lower()}"
    vote = Promise if isinstance(message, Prepare) else Accepted

    def ask(solution: Solution) -> object:
        acceptor = Acceptor(uid, state)
        return solution.ask(function, acceptor, message, gives=(vote, Nack)), acceptor.state

    right = Acceptor(uid, state)
    answer = getattr(right, function)(message), right.state
    return Case(situation=situation, ask=ask, answer=answer, hint=hint)
