"""Exercise: the student writes how a learner detects that a value is chosen."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import permutations
from typing import Any

from typing_extensions import override

from composable_paxos import Accepted, PaxosInstance, PeerID, ProposalID, Quorums, Resolution, Value
from multipaxos.instruments.practice.exercise import FALSY_VALUES, Case, Exercise, Orders, Run
from multipaxos.instruments.practice.solution import Solution
from multipaxos.instruments.practice.words import in_words

SKELETON = '''\
"""
The learner.

The rule (Paxos Made Simple, sections 2.1 and 2.3): a proposal, which is a
number with its value, is chosen when a majority of the acceptors has
accepted it. Each acceptor tells the learners of every proposal that it
accepts. A learner that declares a value chosen must be right: its server
acts on it, and tells its clients.
"""

from collections.abc import Sequence

from composable_paxos import Accepted, ProposalID, Quorums


def find_chosen(
    acceptances: Sequence[Accepted], quorums: Quorums
) -> ProposalID | None:
    """
    Return the number of a proposal that is certainly chosen; None if none
    is known to be.

    acceptances are all those this server has received, unordered. The
    network may have duplicated some of them, and servers without a vote may
    have sent some. Each has an acceptor, a proposal_id and a value.
    quorums.have_accepted(names) tells whether these acceptors are a
    majority: {"A", "B"} of three.
    """
    raise NotImplementedError
'''

A2 = ProposalID(2, "A")  # Round 2 of server A, printed as 2.A.
B3 = ProposalID(3, "B")
C4 = ProposalID(4, "C")


def _accepted(uid: PeerID, proposal_id: ProposalID, value: Value) -> Accepted:
    return Accepted(acceptor=uid, proposal_id=proposal_id, value=value)


def _case(
    received: Sequence[Accepted], answer: ProposalID | None, hint: str, servers: str = "ABC"
) -> Case:
    description = "; ".join(
        f"{acceptance.acceptor} accepted {in_words(acceptance.value)} under "
        f"{acceptance.proposal_id}"
        for acceptance in received
    )
    return Case(
        situation=(
            f"The servers are {', '.join(servers)}. This was heard: {description or 'nothing'}."
        ),
        ask=lambda solution: _call_find_chosen(solution, received, Quorums.majority(servers)),
        answer=answer,
        hint=hint,
    )


def _variations() -> Iterator[Case]:
    for size in (5, 4, 3, 2, 1, 7):
        servers = "ABCDEFG"[:size]
        for count in range(size + 1):
            received = [_accepted(uid, A2, "x") for uid in servers[size - count :]]
            answer = A2 if 2 * count > size else None
            yield _case(received, answer, "Ask quorums whether these are enough.", servers)
            if count in (size // 2, size // 2 + 1):
                yield _case(received * 2, answer, "Count acceptors, not messages.", servers)
                non_voter = _accepted("X", A2, "x")
                yield _case([non_voter, *received], answer, "X has no vote.", servers)
    for falsy in FALSY_VALUES:
        received = [_accepted(uid, A2, falsy) for uid in "AB"]
        yield _case(received, A2, f"{in_words(falsy)} is a value like any other.")
    yield _case(
        [_accepted("A", A2, "x"), _accepted("B", ProposalID(2, "B"), "y")],
        None,
        "2.A and 2.B are two proposals.",
    )
    yield from _reordered_cases()


def _reordered_cases() -> Iterator[Case]:
    hint = "Acceptances arrive in any order, and a chosen proposal stays chosen."
    chosen = [_accepted(uid, B3, "x") for uid in "AB"]
    for other in (_accepted("A", A2, "y"), _accepted("C", A2, "y"), _accepted("C", C4, "x")):
        for received in permutations([*chosen, other]):
            yield _case(received, B3, hint)
    undecided = [_accepted("A", A2, "x"), _accepted("A", B3, "y"), _accepted("C", C4, "y")]
    for received in permutations(undecided):
        yield _case(received, None, "No proposal has two acceptors.")
    for received in permutations([*chosen, _accepted("B", C4, "x"), _accepted("C", C4, "x")]):
        yield replace(
            _case(received, None, hint), answer="3.B or 4.C", accepts=(B3, C4).__contains__
        )


def _call_find_chosen(
    solution: Solution, received: Sequence[Accepted], quorums: Quorums
) -> ProposalID | None:
    chosen_id: ProposalID | None = solution.ask(
        "find_chosen", list(received), quorums, gives=(ProposalID, type(None))
    )
    return chosen_id


class Learning(PaxosInstance):
    """Single-decree Paxos with the student's learner."""

    solution: Solution

    @override
    def receive_accepted(self, message: Accepted) -> Resolution | None:
        if self.resolution is None:
            # Reuse the base class's dict of each acceptor's newest vote, because the model checker
            # treats that as the learner's state.
            received: dict[str, Any] = self._newest
            name = f"{message.proposal_id} {message.acceptor}"
            if name in received:
                name = f"{name} again"
            received[name] = message
            acceptances = [received[name] for name in sorted(received)]
            proposal_id = _call_find_chosen(self.solution, acceptances, self.quorums)
            if proposal_id is not None:
                self.resolution = _resolution(proposal_id, acceptances)
        return self.resolution


def _resolution(proposal_id: ProposalID, acceptances: Sequence[Accepted]) -> Resolution:
    matching = [acceptance for acceptance in acceptances if acceptance.proposal_id == proposal_id]
    value = matching[0].value if matching else None
    return Resolution(
        proposal_id=proposal_id,
        value=value,
        acceptors=frozenset(acceptance.acceptor for acceptance in matching),
    )


EXERCISE = Exercise(
    title="The learner",
    level=5,
    skeleton=SKELETON,
    functions=("find_chosen",),
    cases=(
        _case(
            [_accepted("A", A2, "x"), _accepted("B", A2, "x")],
            A2,
            "Two of three have accepted 2.A: it is chosen, whatever C did.",
        ),
        _case([_accepted("A", A2, "x")], None, "One acceptor is not a majority."),
        _case(
            [_accepted("A", A2, "x"), _accepted("A", A2, "x")],
            None,
            "The same message twice is one acceptance: count acceptors, not messages.",
        ),
        _case(
            [_accepted("A", A2, "x"), _accepted("B", B3, "y")],
            None,
            "They have accepted different proposals.",
        ),
        _case(
            [_accepted("A", A2, "x"), _accepted("B", B3, "x")],
            None,
            "It is one value, but two proposals, and neither has a majority. A higher number that "
            "somebody accepted in between may still win.",
        ),
        _case(
            [_accepted("A", A2, "x"), _accepted("C", C4, "y"), _accepted("B", C4, "y")],
            C4,
            "Look at each proposal, not only at the first one.",
        ),
    ),
    variations=_variations,
    roles=Learning,  # Replaces the Paxos implementation in the attacks.
    attacks=(
        Run(
            script="""
# A accepts x under 2.A, and nobody else does.
propose A x
deliver A->B Prepare, B->A Promise
drop *->* *
# C accepts y under 2.C, and nobody else does.
propose C y
deliver C->B Prepare, B->C Promise
drop *->* *
# B hears of x, and accepts it under 3.B. Neither proposal has a majority.
propose B z
deliver B->A Prepare, A->B Promise
deliver B->A Accepted
""",
            hint="Count the acceptors of each proposal.",
        ),
        Orders(hint="Count the acceptors of each proposal."),
    ),
)
