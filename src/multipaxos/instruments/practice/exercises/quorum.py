"""Exercise: the student decides whether a list of votes is a quorum."""

from collections.abc import Collection, Iterator, Sequence

from typing_extensions import override

from composable_paxos import Accept, PaxosInstance, PeerID, Promise, Quorums
from multipaxos.instruments.bugs.quorums import UncheckedQuorums
from multipaxos.instruments.practice.exercise import Case, Exercise, Orders, Run
from multipaxos.instruments.practice.solution import Solution, SolutionError

SKELETON = '''\
"""
Counting a quorum.

The rule (Paxos Made Simple, section 2.1): a value is chosen when a majority
of the servers has accepted it. Any two majorities have a server in common,
and this one server is all that keeps two values from being chosen. The
proposer's promises need a majority for the same reason.

Each vote is a message, and the network may deliver a message twice.
"""

from collections.abc import Collection, Sequence


def is_quorum(votes: Sequence[str], servers: Collection[str]) -> bool:
    """
    Return whether *votes* are enough.

    votes has the name of a server for each message that arrived: ["A",
    "B"].
    servers are all that have a vote: {"A", "B", "C"}. Others may send
    something, too.
    """
    raise NotImplementedError
'''


def _is_quorum(solution: Solution, votes: Sequence[str], servers: Collection[str]) -> bool:
    result = solution.ask("is_quorum", list(votes), set(servers))
    if result is None:
        raise SolutionError("is_quorum returned None; it returns bool")
    return bool(result)


def _case(votes: Sequence[str], servers: str, hint: str, *, answer: bool) -> Case:
    return Case(
        situation=f"Of the servers {', '.join(servers)}, votes have come from "
        f"{', '.join(votes) or 'nobody'}.",
        ask=lambda solution: _is_quorum(solution, votes, servers),
        answer=answer,
        hint=hint,
    )


def _variations() -> Iterator[Case]:
    for size in (3, 4, 5, 6, 7, 8, 9, 2, 1):
        servers = "ABCDEFGHI"[:size]
        for count in range(size + 1):
            first = servers[:count]
            last = servers[::-1][:count]
            for votes, hint in (
                (first, "More than half of the servers are enough, however many there are."),
                (last, "Every server's vote counts the same."),
                (first + first, "A duplicate neither counts nor spoils the vote."),
                (f"X{first}YZ", "A stranger's vote neither counts nor spoils the others."),
            ):
                yield _case(votes, servers, hint, answer=2 * count > size)


class Counting(PaxosInstance):
    """Single-decree Paxos whose proposer counts promises with the student's code."""

    solution: Solution

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        if message.acceptor in self.promised_by and message.proposal_id == self.proposal_id:
            votes = [*sorted(self.promised_by), message.acceptor]
            if _is_quorum(self.solution, votes, self.quorums.acceptors):
                # The solution counts the duplicate as a quorum, so act as if all had promised.
                self.promised_by |= self.quorums.acceptors
        return super().receive_promise(message)


def quorums(solution: Solution, acceptors: Collection[PeerID]) -> Quorums:
    """Return quorums of *acceptors* in the size that *solution* considers enough."""
    names = sorted(acceptors)
    sizes = [size for size in range(1, len(names) + 1) if _is_quorum(solution, names[:size], names)]
    size = min(sizes, default=len(names))
    return UncheckedQuorums(acceptors=frozenset(names), promise_size=size, accept_size=size)


HINT = "Find two quorums without a common server."

EXERCISE = Exercise(
    title="Counting a quorum",
    level=3,  # The exercises are sorted by level, the easiest first.
    skeleton=SKELETON,
    functions=("is_quorum",),
    cases=(
        _case("AB", "ABC", "Two of three are a majority: nobody waits for the third.", answer=True),
        _case("A", "ABC", "One server alone decides nothing here.", answer=False),
        _case("AB", "ABCD", "Two of four: the other two could decide otherwise.", answer=False),
        _case("ABC", "ABCDE", "Three of five are more than half.", answer=True),
        _case("AA", "ABC", "The network has duplicated a message: it is one vote.", answer=False),
        _case("AX", "ABC", "X has no vote: it may have been removed.", answer=False),
        _case("A", "A", "A server that is alone is a majority of one.", answer=True),
    ),
    variations=_variations,  # Generated cases, against hard-coded answers.
    roles=Counting,  # The proposer, acceptor and learner.
    quorums=quorums,
    attacks=(
        Run(
            script="""
servers A B C D
# A and C accept x.
propose A x
deliver A->B Prepare, B->A Promise
propose B y
deliver A->C Accept
# B asks D, which has heard of nothing.
deliver B->D Prepare, D->B Promise
deliver B->A Accept
""",
            hint=HINT,
        ),
        Orders(hint=HINT),
    ),
)
