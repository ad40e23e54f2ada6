"""Answers count only in the start that asked, though a life's name survives on the disk."""

from dataclasses import replace
from typing import Any

import pytest
from tests.runtime.sockets import B_ADDRESS, Server, from_a, to_a

from multipaxos.chain.links import Founding
from multipaxos.chain.messages import IAmAt, WhereAreYou
from multipaxos.runtime.codec import decode_envelope, encode_envelope
from multipaxos.runtime.peers import questions
from multipaxos.runtime.peers.arrivals import Refusal


def answer_to(asked_in: str) -> IAmAt:
    """Return what B says to A."""
    founding = Founding(chain_id="9c61", machine_kind="register", founders=())
    return IAmAt(
        asked_in=asked_in,
        birth="a200",
        newborn=False,
        may_have_voted_on=6,
        founders=(),
        founding=founding,
        release=1,
    )


def asked(server: Server, at: float = 0.0) -> WhereAreYou:
    """Let *server*, which is A, ask B; return the question as it travels."""
    server.messenger.send(from_a(WhereAreYou(birth="4f1c", release=1, asked_at=at)))
    message = decode_envelope(server.reactor.written[-1][0]).message
    assert isinstance(message, WhereAreYou)
    return message


def test_an_answer_to_an_earlier_start_is_refused() -> None:
    """Somebody may have recorded it before an old copy of the disk was put back."""
    before, now = Server(), Server()
    recorded = to_a(answer_to(asked(before).birth))
    current = to_a(answer_to(asked(now).birth))

    before.arrive(recorded)
    now.arrive(recorded)
    now.arrive(to_a(answer_to("4f1c")))
    now.arrive(current)

    assert before.received == now.received == [to_a(answer_to("4f1c"))]
    assert now.messenger.refused == {Refusal.LATE_ANSWER: 2}
    assert "from before this start" in now.refused[0][0]


def test_an_answer_gets_the_time_of_its_question(monkeypatch: pytest.MonkeyPatch) -> None:
    """The time does not travel: an older release refuses new fields, but echoes the birth."""
    monkeypatch.setattr(questions, "QUESTIONS_KEPT", 2)
    server = Server()
    sent = [asked(server, at) for at in (1.0, 2.0, 3.0)]

    for question in reversed(sent):
        server.arrive(to_a(replace(answer_to(question.birth), asked_at=9.0)))

    answers: list[Any] = [envelope.message for envelope in server.received]
    assert [answer.asked_at for answer in answers] == [3.0, 2.0]
    assert b"asked_at" not in server.reactor.written[-1][0]


@pytest.mark.parametrize("birth", ["07be", "07be.1a2b3c4d"], ids=["older version", "this version"])
def test_an_answer_echoes_the_mark_of_the_question(birth: str) -> None:
    """The protocol never sees the mark. A question without one gets an answer without one."""
    server = Server()

    server.arrive(to_a(WhereAreYou(birth=birth, release=1)))
    server.messenger.send(from_a(answer_to("07be")))

    assert server.received == [to_a(WhereAreYou(birth="07be", release=1))]
    assert server.reactor.written == [(encode_envelope(from_a(answer_to(birth))), B_ADDRESS)]
