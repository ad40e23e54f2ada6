"""Tests of the one-line descriptions of values, links and messages in printed protocol traces."""

import pytest

from composable_paxos import LOWEST, Accept, Accepted, Message, Nack, Prepare, Promise, ProposalID
from multipaxos.chain.links import (
    DecidedLink,
    Founding,
    NewMaster,
    Nothing,
    RequestID,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.messages import (
    CORE_MESSAGES,
    Answered,
    AskVouch,
    CatchUp,
    ChainMessage,
    Decided,
    Forward,
    IAmAt,
    OtherChain,
    Sync,
    Vouch,
    WhereAreYou,
)
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts import text_of
from multipaxos.speed.parts import FetchPart, SnapshotPart
from multipaxos.trace import describe_link, plain, printable, quoted
from multipaxos.trace.descriptions.events import describe_outcome
from multipaxos.trace.descriptions.messages import describe_message

TWO_A = ProposalID(2, "A")


FOUNDING = Founding(chain_id="c1", machine_kind="register", founders=())


def _position_report(*, has_no_state: bool) -> IAmAt:
    return IAmAt(
        asked_in="x",
        birth="y",
        newborn=has_no_state,
        may_have_voted_on=4,
        founders=(),
        founding=None,
    )


def _updates(*commands: Command) -> Updates:
    return Updates(
        updates=tuple(
            Update(request_id=RequestID("c", number), command=command, since=0)
            for number, command in enumerate(commands)
        )
    )


@pytest.mark.parametrize(
    "value, expected",
    [
        ("plain, ünïcödé, 漢字 😀", "plain, ünïcödé, 漢字 😀"),
        ("a\tb\r\n\x00\x1b[31m", r"a\tb\r\n\x00\x1b[31m"),
        ("\ud800", r"\ud800"),
        ("left\u202eright\u2028", r"left\u202eright\u2028"),
        ("C:\\dir", "C:\\dir"),
    ],
)
def test_control_characters_are_escaped(value: str, expected: str) -> None:
    assert printable(value) == expected


def test_an_encoded_byte_is_shown_in_hex() -> None:
    assert quoted(text_of(b"a\xff\x00")) == r'"a\xff\x00"'


def test_long_values_are_shortened_and_say_so() -> None:
    assert quoted("x" * 50, length_max=5) == '"xxxxx"... (50 characters)'
    assert quoted("...", length_max=3) == '"..."'
    assert quoted("x" * 50, length_max=None) == f'"{"x" * 50}"'
    assert quoted(None) == "no value"


@pytest.mark.parametrize(
    "link, expected",
    [
        # Without a key, SET and GET use the cluster's single default value.
        (_updates(("SET", "hello")), '"hello"'),
        (_updates(("SET", "a"), ("GET",), ("SET", "b")), '"a", a read, "b"'),
        # PIPELINE and READS pack several commands, each preceded by its length.
        (_updates(("PIPELINE", "2", "SET", "a", "1", "GET"), ("GET",)), '"a" | a read, a read'),
        (
            _updates(("READS", *("1", "GET", "2", "GET", "k") * 3)),
            'a read | GET "k" | a read | GET "k" | ... (6 commands)',
        ),
        (_updates(("PIPELINE", "x")), 'PIPELINE "x"'),
        # *bid* identifies a candidacy for master.
        (NewMaster(uid="A", lease_seconds=2.0, bid="x"), "A is master for 2 s"),
        (FOUNDING, "a new chain: register c1"),
        (Nothing(), "nothing"),
    ],
)
def test_links_are_described(link: object, expected: str) -> None:
    assert describe_link(plain(link)) == expected


def _decided(number: int) -> DecidedLink:
    return DecidedLink(number=number, link=Nothing())


MESSAGES: list[tuple[Message | ChainMessage, str]] = [
    (Prepare(proposal_id=TWO_A), "Prepare 2.A"),
    (Accept(proposal_id=TWO_A, value=_updates(("SET", "v"))), 'Accept 2.A  "v"'),
    (
        Promise(acceptor="B", proposal_id=TWO_A, accepted_id=LOWEST, accepted_value=None),
        "Promise 2.A  nothing accepted",
    ),
    (
        Promise(acceptor="B", proposal_id=TWO_A, accepted_id=TWO_A, accepted_value=Nothing()),
        "Promise 2.A  accepted 2.A nothing",
    ),
    (
        Nack(acceptor="B", proposal_id=TWO_A, promised_id=ProposalID(3, "B")),
        "Nack 2.A  promised 3.B",
    ),
    (
        Accepted(acceptor="B", proposal_id=TWO_A, value=Nothing()),
        "Accepted 2.A  nothing",
    ),
    (Accepted(acceptor="B", proposal_id=TWO_A, value=None), "Accepted 2.A"),
    (Sync(votes_from=0), "Sync"),  # A periodic position report.
    (
        CatchUp(founding=FOUNDING, snapshot=Snapshot(value="hello")),
        'CatchUp  value "hello"',
    ),
    (Decided(links=(_decided(3),)), "Decided  link 3"),
    (Decided(links=(_decided(3), _decided(4), _decided(5))), "Decided  links 3 to 5"),
    (
        SnapshotPart(founding=FOUNDING, at=9, number=2, is_last=True, snapshot=Snapshot()),
        "SnapshotPart  2 of the state at link 9",
    ),
    (FetchPart(at=9, number=2), "FetchPart  at 9, number 2"),
    (OtherChain(), "OtherChain"),
    (Forward(updates=_updates(("SET", "v"), ("GET",)).updates), 'Forward  "v", a read'),
    # The master's reply to a forwarded read.
    (
        Answered(request_id=RequestID("c", 1), link=7, result=None),
        "Answered  no value as of link 7",
    ),
    (AskVouch(round_id="r"), "AskVouch"),
    (Vouch(birth="x", no_promise_since=3, round_id="r"), "Vouch  no promise from link 3 on"),
    (
        Vouch(birth="x", no_promise_since=3, reads=_updates(("GET",)).updates),
        "Vouch  a read, no promise from link 3 on",
    ),
    (WhereAreYou(birth="x"), "WhereAreYou"),
    (_position_report(has_no_state=True), "IAmAt  new too"),
    (_position_report(has_no_state=False), "IAmAt  may have voted on link 4"),
]


@pytest.mark.parametrize("message, expected", MESSAGES)
def test_messages_are_described(message: Message | ChainMessage, expected: str) -> None:
    described = plain(message)
    assert isinstance(described, dict)

    assert describe_message(described) == expected


@pytest.mark.parametrize(
    "result, expected",
    [(True, "ok"), (0, "ok 0"), (False, "not done"), (Failure("ERR no"), "ERR no")],
)
def test_only_a_success_is_ok(result: Result, expected: str) -> None:
    description = describe_outcome({"status": "ok", "result": plain(result), "link": 3})

    assert description == f"{expected}, link 3"


def test_every_message_type_has_a_test_case() -> None:
    assert {type(message) for message, _ in MESSAGES} >= {*CORE_MESSAGES, SnapshotPart, FetchPart}


def test_control_characters_in_proposal_ids_are_escaped() -> None:
    """A trace file is untrusted input, and must not control the terminal."""
    message = {"type": "Nack", "acceptor": "B", "proposal_id": "2.\x1b[2J", "promised_id": "3.\n"}

    assert describe_message(message) == r"Nack 2.\x1b[2J  promised 3.\n"
