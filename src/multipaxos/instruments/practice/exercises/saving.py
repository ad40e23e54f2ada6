"""Saving before sending."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import product

from typing_extensions import override

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    Acceptor,
    AcceptorState,
    Nack,
    PaxosInstance,
    PeerID,
    Prepare,
    Promise,
    ProposalID,
    Quorums,
)
from multipaxos.instruments.practice.acceptors import (
    NUMBERS,
    VALUES,
    acceptor_states,
    describe_acceptor,
)
from multipaxos.instruments.practice.exercise import Case, Exercise, Orders, Run
from multipaxos.instruments.practice.solution import Solution, SolutionError
from multipaxos.instruments.practice.words import in_words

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
        self.did: list[str] = []
        self.sent: list[object] = []
        self.disk_when_sent: AcceptorState | None = None

    def save(self) -> None:
        """Write the memory to the disk."""
        self.did.append("save")
        self.disk = self.memory

    def send(self, reply: Promise | Accepted | Nack) -> None:
        """Send *reply*."""
        self.did.append(f"send {type(reply).__name__}")
        self.sent.append(reply)
        if self.disk_when_sent is None:
            self.disk_when_sent = self.disk


A2, C3 = ProposalID(2, "A"), ProposalID(3, "C")
NEW = AcceptorState()
PROMISED = AcceptorState(promised_id=A2)
ACCEPTED = AcceptorState(promised_id=A2, accepted_id=A2, accepted_value="x")
ACCEPTED_AND_PROMISED = AcceptorState(promised_id=C3, accepted_id=A2, accepted_value="x")

PROMISE = Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None)
REPORT = Promise(acceptor="B", proposal_id=C3, accepted_id=A2, accepted_value="x")
ACCEPTANCE = Accepted(acceptor="B", proposal_id=A2, value="x")
REFUSAL = Nack(acceptor="B", proposal_id=A2, promised_id=C3)


def _case(
    situation: str,
    reply: Promise | Accepted | Nack,
    *,
    memory: AcceptorState,
    disk: AcceptorState,
    hint: str,
) -> Case:
    def ask(solution: Solution) -> object:
        # What was read from a disk is never the same object as what is in memory.
        server = Server(memory=memory, disk=replace(disk))
        solution.ask("answer", server, reply)
        if any(each != reply for each in server.sent):
            return "send another reply"
        return ", then ".join(server.did) or "nothing"

    sent = f"send {type(reply).__name__}"
    answer = sent if memory == disk else f"save, then {sent}"
    return Case(situation=situation, ask=ask, answer=answer, hint=hint)


def _variations() -> Iterator[Case]:
    hint = "Save if anything differs between the memory and the disk, and only then."
    for disk, number in product(acceptor_states(), NUMBERS):
        before = describe_acceptor("B", disk)
        acceptor = Acceptor("B", disk)
        promise = acceptor.receive_prepare(Prepare(proposal_id=number))
        situation = f"{before} It is asked for a promise to {number}."
        yield _case(situation, promise, memory=acceptor.state, disk=disk, hint=hint)
        for value in (disk.accepted_value,) if number == disk.accepted_id else VALUES:
            acceptor = Acceptor("B", disk)
            reply = acceptor.receive_accept(Accept(proposal_id=number, value=value))
            situation = f"{before} It is asked to accept {in_words(value)} under {number}."
            yield _case(situation, reply, memory=acceptor.state, disk=disk, hint=hint)


class Saving(PaxosInstance):
    """
    Roles whose acceptor saves and sends as the *solution* does.

    Their *state* is the disk, which the rest of the server manages. They also keep the *memory*,
    and a *late* save, made after a send. That reaches the disk when the next event starts, and is
    lost in a crash before then.
    """

    solution: Solution

    def __init__(
        self, uid: PeerID, quorums: Quorums, state: AcceptorState, *, lowest_number: int = 1
    ) -> None:
        """Remember what is on the disk."""
        super().__init__(uid, quorums, state, lowest_number=lowest_number)
        self.memory = self.late = state

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        self.state = self.memory
        reply = super().receive_prepare(message)
        self._answer(reply)
        return reply

    @override
    def receive_accept(self, message: Accept) -> Accepted | Nack:
        self.state = self.memory
        reply = super().receive_accept(message)
        self._answer(reply)
        return reply

    def _answer(self, reply: Promise | Accepted | Nack) -> None:
        self.memory = self.state
        server = Server(memory=self.memory, disk=self.late)
        self.solution.ask("answer", server, reply)
        if server.disk_when_sent is None:
            raise SolutionError("answer sends nothing")
        self.state, self.late = server.disk_when_sent, server.disk


HINT = "What was sent must be on the disk by then."

EXERCISE = Exercise(
    title="Saving before sending",
    level=6,
    skeleton=SKELETON,
    functions=("answer",),
    cases=(
        _case(
            "B promises 2.A for the first time.",
            PROMISE,
            memory=PROMISED,
            disk=NEW,
            hint="If the power fails between the two, B must know what it has said.",
        ),
        _case(
            "B accepts x under 2.A, which it had promised.",
            ACCEPTANCE,
            memory=ACCEPTED,
            disk=PROMISED,
            hint="An acceptance binds B as a promise does.",
        ),
        _case(
            "B has accepted x under 2.A, and now promises 3.C.",
            REPORT,
            memory=ACCEPTED_AND_PROMISED,
            disk=ACCEPTED,
            hint="A promise must survive a crash, too, not only what was accepted.",
        ),
        _case(
            "B refuses 2.A, because it has promised 3.C.",
            REFUSAL,
            memory=ACCEPTED_AND_PROMISED,
            disk=ACCEPTED_AND_PROMISED,
            hint="Nothing has changed, so there is nothing to save.",
        ),
        _case(
            "B is asked once more for the promise that it has given and saved.",
            PROMISE,
            memory=PROMISED,
            disk=PROMISED,
            hint="Nothing has changed, so there is nothing to save; the answer may have been lost.",
        ),
    ),
    variations=_variations,
    roles=Saving,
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
