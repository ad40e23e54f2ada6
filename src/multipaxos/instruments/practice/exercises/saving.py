"""Exercise: the student makes an acceptor save its state before it replies."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain
from typing import Any

from typing_extensions import override

from composable_paxos import (
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    PaxosInstance,
    Prepare,
    Promise,
)
from multipaxos.instruments.practice.acceptors import (
    A2,
    C3,
    HOLDS_X,
    Reply,
    Request,
    requests,
    right_answer,
    situation_of,
)
from multipaxos.instruments.practice.exercise import Case, Exercise, Orders, Run
from multipaxos.instruments.practice.solution import Solution, SolutionError

SKELETON = '''\
"""
Saving before sending.

The rule (Paxos Made Simple, section 2.5): an acceptor records its answer in
stable storage before it sends the answer. A crash loses the memory and
keeps the disk, and a proposer relies on a promise, crash or no crash.

A save takes ten milliseconds and blocks the server. So save only when there
is something to save.
"""

from composable_paxos import Accepted, Nack, Promise
from multipaxos.instruments.practice.exercises.saving import Server


def answer(server: Server, reply: Promise | Accepted | Nack) -> None:
    """
    Send *reply*, which the acceptor of *server* gives to a message. The
    power may fail at any line.

    server.memory is what the acceptor remembers now, with what this message
    has changed.
    server.disk is what it would find after a crash. Both can be compared
    with == and !=.
    server.save() writes the memory to the disk.
    server.send(reply) sends.
    """
    raise NotImplementedError
'''


class Server:
    """
    The solution's interface: the acceptor's *memory* and *disk*, :meth:`save`, and :meth:`send`.

    It also records the solution's actions, and the disk at the time of the first send.
    """

    def __init__(self, *, memory: AcceptorState, disk: AcceptorState) -> None:
        """Start just after the acceptor has handled an event."""
        self.memory = memory
        self.disk = disk
        self.actions: list[str] = []
        self.sent: list[object] = []
        self.disk_when_sent: AcceptorState | None = None

    def save(self) -> None:
        """Write the memory to the disk."""
        self.actions.append("save")
        self.disk = self.memory

    def send(self, reply: Reply) -> None:
        """Send *reply*."""
        self.actions.append(f"send {type(reply).__name__}")
        self.sent.append(reply)
        if self.disk_when_sent is None:
            self.disk_when_sent = self.disk


# A2 and C3 are proposal ids: round 2 of server A (printed as 2.A), and round 3 of server C.
PROMISED = AcceptorState(promised_id=A2)


def _case(disk: AcceptorState, request: Request, hint: str) -> Case:
    reply, memory = right_answer("B", disk, request)

    def ask(solution: Solution) -> object:
        # What was read from a disk is never the same object as what is in memory.
        server = Server(memory=memory, disk=replace(disk))
        solution.ask("answer", server, reply)
        if any(message != reply for message in server.sent):
            return "send another reply"
        return ", then ".join(server.actions) or "nothing"

    sent = f"send {type(reply).__name__}"
    answer = sent if memory == disk else f"save, then {sent}"
    return Case(situation=situation_of("B", disk, request), ask=ask, answer=answer, hint=hint)


def _variations() -> Iterator[Case]:
    hint = "Save if anything differs between the memory and the disk, and only then."
    for disk, request in chain(requests(Prepare), requests(Accept)):
        yield _case(disk, request, hint)


class Saving(PaxosInstance):
    """
    Single-decree Paxos whose acceptor saves and sends with the student's code.

    *state* is the disk, which the rest of the server manages, and *memory* is the volatile state.
    *pending_disk_state* includes any save made after a send. That save reaches the disk when the
    next event starts, and is lost in a crash before then.
    """

    solution: Solution

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.memory = self.pending_disk_state = self.state

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        self.state = self.memory
        reply = super().receive_prepare(message)
        self._run_solution(reply)
        return reply

    @override
    def receive_accept(self, message: Accept) -> Accepted | Nack:
        self.state = self.memory
        reply = super().receive_accept(message)
        self._run_solution(reply)
        return reply

    def _run_solution(self, reply: Reply) -> None:
        self.memory = self.state
        server = Server(memory=self.memory, disk=self.pending_disk_state)
        self.solution.ask("answer", server, reply)
        if server.disk_when_sent is None:
            raise SolutionError("answer sends nothing")
        self.state = server.disk_when_sent
        self.pending_disk_state = server.disk


HINT = "What was sent must be on the disk by then."

EXERCISE = Exercise(
    title="Saving before sending",
    level=6,
    skeleton=SKELETON,
    functions=("answer",),
    cases=(
        _case(
            AcceptorState(),
            Prepare(proposal_id=A2),
            "If the power fails between the two, B must know what it has said.",
        ),
        _case(
            PROMISED, Accept(proposal_id=A2, value="x"), "An acceptance binds B as a promise does."
        ),
        _case(
            HOLDS_X,
            Prepare(proposal_id=C3),
            "A promise must survive a crash, too, not only what was accepted.",
        ),
        _case(
            replace(HOLDS_X, promised_id=C3),
            Prepare(proposal_id=A2),
            "Nothing has changed, so there is nothing to save.",
        ),
        _case(
            PROMISED,
            Prepare(proposal_id=A2),
            "Nothing has changed, so there is nothing to save; the answer may have been lost.",
        ),
    ),
    variations=_variations,
    roles=Saving,  # The proposer, acceptor and learner that the attacks run.
    attacks=(
        Run(
            script="""
# B promises 2.A, and A asks for x.
propose A x
deliver A->B Prepare, B->A Promise
# B promises C a higher number, and loses power right after it answers.
propose C z
deliver C->B Prepare
crash B
restart B
deliver B->C Promise
# Does B still know? A's request comes late, and C's after it.
deliver A->B Accept
deliver C->B Accept
""",
            hint=HINT,
        ),
        Run(
            script="""
# B accepts x, so x is chosen. B loses power right after it answers.
propose A x
deliver A->B Prepare, B->A Promise
deliver A->B Accept
crash B
restart B
# Does B still know? C asks it, and wants z.
propose C z
deliver C->B Prepare, B->C Promise
deliver C->B Accept
""",
            hint=HINT,
        ),
        Orders(crashes=1, hint=HINT),
    ),
)
