"""Exercise: the student writes how a proposer chooses its value (rule P2c)."""

from collections.abc import Iterator, Sequence
from itertools import permutations

from typing_extensions import override

from composable_paxos import LOWEST, Accept, PaxosInstance, Promise, ProposalID, Value
from multipaxos.instruments.practice.exercise import FALSY_VALUES, Case, Exercise, Orders, Run
from multipaxos.instruments.practice.solution import Solution
from multipaxos.instruments.practice.words import in_words

SKELETON = '''\
"""
Choosing the value.

The rule (Paxos Made Simple, section 2.2, P2c): a majority has promised, and
each promise reports what its acceptor has accepted last. The proposer asks
for the value of the highest-numbered of these acceptances. It is free to
ask for its own only if none was reported.
"""

from collections.abc import Sequence

from composable_paxos import LOWEST, Promise, Value


def choose_value(promises: Sequence[Promise], own: Value) -> Value:
    """
    Return the value to propose: one that a promise reports, or the
    proposer's *own*.

    A value can be anything but None. Pass it on unchanged.

    promises are those of a majority, one for each server, in the order in
    which they came.
    promise.accepted_id is the number of what that server has accepted;
    LOWEST if that is nothing.
    promise.accepted_value is its value.
    """
    raise NotImplementedError
'''

A2 = ProposalID(2, "A")
B2 = ProposalID(2, "B")
C3 = ProposalID(3, "C")
D3 = ProposalID(3, "D")
NO_ACCEPTANCE = (LOWEST, None)


def _case(
    reports: Sequence[tuple[ProposalID, Value]], answer: Value, hint: str, own_value: Value = "z"
) -> Case:
    promises = [
        Promise(
            acceptor=uid,
            proposal_id=ProposalID(11, "B"),
            accepted_id=accepted_id,
            accepted_value=value,
        )
        for uid, (accepted_id, value) in zip("ABCDE", reports, strict=False)
    ]
    clauses = []
    for promise, (number, value) in zip(promises, reports, strict=True):
        acceptance = "nothing" if number == LOWEST else f"{in_words(value)} under {number}"
        clauses.append(f"{promise.acceptor} has accepted {acceptance}")
    description = "; ".join(clauses)
    return Case(
        situation=f"The proposer wants {in_words(own_value)}. {description}.",
        ask=lambda solution: solution.ask("choose_value", list(promises), own_value),
        answer=answer,
        hint=hint,
    )


def _variations() -> Iterator[Case]:
    for falsy in FALSY_VALUES:
        hint = f"{in_words(falsy)} is a value like any other: look at accepted_id instead."
        yield _case((NO_ACCEPTANCE, (A2, falsy)), falsy, hint)
        yield _case(((A2, "x"), (B2, falsy)), falsy, hint)
        yield _case(((A2, falsy), (B2, "x")), "x", hint)
        yield _case((NO_ACCEPTANCE, NO_ACCEPTANCE), falsy, hint, own_value=falsy)
        yield _case((NO_ACCEPTANCE, (A2, "x")), "x", hint, own_value=falsy)
    for size in range(1, 6):
        yield _case(
            [NO_ACCEPTANCE] * size, "z", "Nobody reports anything, so the proposer is free."
        )
    # The proposer's own value is among the reported ones, and the highest number changes places.
    reports = ((A2, "w"), (B2, "z"), (C3, "y"), (D3, "x"), NO_ACCEPTANCE)
    for size in (1, 2, 3, 5):
        for ordering in permutations(reports, size):
            number, value = max(ordering, key=lambda report: report[0])
            hint = "The highest number counts, wherever it is among the promises."
            expected = "z" if number == LOWEST else value
            yield _case(ordering, expected, hint)
    yield _case(((A2, "x"), (B2, "y"), (C3, "x")), "x", "One value can have several numbers.")
    yield _case(((A2, "x"), (B2, ["y"])), ["y"], "Pass the value on unchanged, whatever it is.")


class Choosing(PaxosInstance):
    """Single-decree Paxos whose proposer chooses its value with the student's code."""

    solution: Solution
    promises: tuple[Promise, ...] = ()
    """The promises of the current round, in their order."""

    @property
    @override
    def value(self) -> Value:
        own_value = self.wish  # What the proposer proposes if it is free to choose.
        if own_value is None or not self.quorums.have_promised(self.promised_by):
            return own_value
        return self.solution.ask("choose_value", list(self.promises), own_value)

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        if not self.asked_to_accept and message.proposal_id == self.proposal_id:
            if not self.promised_by:
                self.promises = ()
            if message.acceptor not in self.promised_by:
                self.promises = (*self.promises, message)
        return super().receive_promise(message)


TWO_ACCEPTED_VALUES_SCRIPT = """
# A's x reaches C alone.
propose A x
deliver A->C Prepare
propose B y
deliver B->A Prepare, A->B Promise
deliver C->A Promise, A->C Accept
# B's y reaches A: it is chosen.
deliver B->A Accept
drop *->* *
"""
"""Leaves x at C under proposal 2.A (round 2, server A), and the chosen y at A and B under 2.B."""

HINT = "Of two reported values only the one with the higher number can have been chosen."

EXERCISE = Exercise(
    title="Choosing the value",
    level=4,  # Orders the exercises, easiest first.
    skeleton=SKELETON,
    functions=("choose_value",),
    cases=(
        _case(
            (NO_ACCEPTANCE, NO_ACCEPTANCE), "z", "Nobody reports anything, so the proposer is free."
        ),
        _case(
            (NO_ACCEPTANCE, (A2, "x")),
            "x",
            "x may have been chosen, so the proposer must propose it.",
        ),
        _case(((A2, "x"), (B2, "y")), "y", HINT),
        _case(((B2, "y"), (A2, "x")), "y", HINT),
        _case(
            ((A2, "x"), (A2, "x"), (D3, "y")),
            "y",
            "This is not a vote: the highest number counts, not the most frequent value.",
        ),
        _case(
            ((ProposalID(10, "A"), "x"), (C3, "y")),
            "x",
            "10.A is higher than 3.C: compare numbers, not strings.",
        ),
    ),
    variations=_variations,
    roles=Choosing,  # Replaces the proposer, acceptor and learner.
    attacks=(
        Run(
            # "fire" makes a timer expire.
            script=(
                f"{TWO_ACCEPTED_VALUES_SCRIPT}fire A retransmit\ndeliver A->C Prepare, C->A "
                "Promise\ndeliver A->C Accept"
            ),
            hint=HINT,
        ),
        Run(
            script=f"{TWO_ACCEPTED_VALUES_SCRIPT}propose C z\ndeliver C->A Prepare, A->C Promise\n"
            "deliver C->A Accept",
            hint=HINT,
        ),
        Orders(hint="Any value that may have been chosen must be proposed again."),
    ),
)
