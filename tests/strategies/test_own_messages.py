"""
A user-defined strategy can declare messages as frozen dataclasses.

Dispatch, the wire format and tracing follow from the class.
"""

import inspect
import json
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import Annotated, Any

import pytest
from tests.chain.support import (
    FIRST_PROPOSAL_OF_B,
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    refusals,
    sent_messages,
)
from tests.strategies import pre_vote
from tests.strategies.pre_vote import PreVote, PreVoting, Willing

from composable_paxos import LOWEST, Prepare, ProposalID
from multipaxos.chain.links import DecidedLink, Link, Nothing, RequestID, Snapshot, Update, Updates
from multipaxos.chain.message_fields import why_message_unsendable
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import StrategyError
from multipaxos.composition import (
    UnknownStrategyError,
    check_sendable,
    check_strategies_start,
    compose,
    custom_messages,
    find_strategy,
    messages_of,
)
from multipaxos.runtime.codec import MalformedDatagramError, envelopes
from multipaxos.speed.parts import FetchPart
from multipaxos.trace import parse_message, plain
from multipaxos.trace.descriptions.messages import describe_message
from multipaxos.trace.unplain import UsersMessage

PRE_VOTING = "tests.strategies.pre_vote:PreVoting"
# A client's command; *since* is the earliest link that may contain it.
UPDATE = Update(request_id=RequestID("c", 7), command=("SET", "x"), since=1)


def in_envelope(message: Any) -> Envelope:
    """Return *message* in an envelope from A to B."""
    return Envelope(cluster="c", chain_id="", instance=1, sender="A", receiver="B", message=message)


def message_with_field(hint: object, value: object) -> Any:
    """Return a message whose only field has the type *hint*, and holds *value*."""
    return make_dataclass("Note", [("item", hint)], frozen=True)(value)


def test_a_message_goes_to_the_method_of_its_name() -> None:
    server = ManualReplica(compose((PRE_VOTING, "resolution")))  # "resolution" runs Paxos rounds.
    server.start()

    assert [uid for uid, _ in sent_messages(server.write("x"), PreVote)] == ["B", "C"]
    assert [uid for uid, _ in sent_messages(server.receive(Willing(1)), Prepare)] == ["B", "C"]


@pytest.mark.parametrize("message", [Willing(1), FetchPart(at=9, number=1)], ids=type)
def test_a_server_without_the_strategy_ignores_the_message(message: Any) -> None:
    """``FetchPart`` belongs to the built-in strategy that transfers snapshots in chunks."""
    outbox = ManualReplica().receive(message)

    assert (sent_messages(outbox), outbox.save) == ([], None)
    assert refusals(outbox) == ["no strategy of this server handles it"]


def test_the_wire_format_follows_from_the_fields() -> None:
    """A field whose name clashes with an envelope field gets a trailing underscore."""
    encoded = envelopes.Encoder().encode(in_envelope(Willing(5)))

    assert encoded == (
        b'{"type":"willing","cluster":"c","chain":"","link":1,"from":"A","to":"B","link_":5}'
    )
    assert envelopes.decode_envelope(
        encoded, custom_messages(ManualReplica(PreVoting).replica)
    ) == in_envelope(Willing(5))
    with pytest.raises(envelopes.UnknownMessageError, match="a message of type willing"):
        envelopes.decode_envelope(encoded)


@pytest.mark.parametrize(
    "hint, value, description",
    [
        (bool, True, "True"),
        (int, -7, "-7"),
        (float, 0.5, "0.5"),
        (str, "é\n", "é\\n"),
        (Annotated[int, "a remark"], 7, "7"),
        (ProposalID, LOWEST, "0."),  # Below all real proposal numbers.
        (ProposalID | None, FIRST_PROPOSAL_OF_B, str(FIRST_PROPOSAL_OF_B)),
        (RequestID | None, RequestID("c", 7), "c/7"),
        (int | None, None, "None"),
        (Update, UPDATE, '"x"'),
        (Link, Updates(updates=(UPDATE,)), '"x"'),
        (Link | None, None, "None"),
        (Link | None, Nothing(), "nothing"),  # The no-op link.
        (tuple[tuple[int, Link], ...], ((1, Nothing()),), "[[1, nothing]]"),
        (tuple[int, ...], tuple(range(9)), "[0, 1, 2, 3, 4, 5, ...]"),
        (DecidedLink, DecidedLink(number=0, link=LINK_0_WITHOUT_SETTINGS), "link 0"),
        (Snapshot, Snapshot(value="x"), '"x"'),
    ],
)
def test_every_allowed_type_is_sent_traced_and_shown(
    hint: Any, value: Any, description: str
) -> None:
    message = message_with_field(hint, value)

    encoded = envelopes.Encoder().encode(in_envelope(message))
    traced = json.loads(json.dumps(plain(message)))

    assert envelopes.decode_envelope(encoded, (type(message),)) == in_envelope(message)
    assert parse_message(traced) == UsersMessage("Note", {"item": traced["item"]})
    assert describe_message(traced) == f"Note  item {description}"


@dataclass
class Mutable:
    """Not frozen."""


@pytest.mark.parametrize(
    "message, error_pattern",
    [
        ("hello", "str is not a frozen dataclass"),
        (Mutable(), "Mutable is not a frozen dataclass"),
        (message_with_field(set[str], set()), "the type of Note.item must be bool, int"),
        (message_with_field(tuple, ()), "the type of Note.item must be"),
        (message_with_field(int | str, 1), "the type of Note.item must be"),
        (message_with_field("Missing", 1), "unknown type: name 'Missing' is not defined"),
        (make_dataclass("Note", [("type", int)], frozen=True)(1), "a field named 'type'"),
        (
            make_dataclass("Note", [("item", int, field(default=1, init=False))], frozen=True)(),
            "its constructor does not take",
        ),
        (message_with_field(int, 2**64), "Note.item cannot hold 18446744073709551616"),
        (message_with_field(int, True), "cannot hold True"),
        (message_with_field(float, float("inf")), "cannot hold inf"),
        (message_with_field(str, "\ud800"), "cannot hold"),
        (message_with_field(Link, None), "cannot hold None"),
        (message_with_field(tuple[int, ...], [1]), "cannot hold"),
        (message_with_field(tuple[int, int], (1,)), "cannot hold"),
        (message_with_field(ProposalID, ProposalID(2, "no uid")), "cannot hold"),
        (message_with_field(ProposalID, ProposalID(2**40, "A")), "cannot hold"),
        (message_with_field(RequestID, RequestID("no client", 1)), "cannot hold"),
    ],
    ids=lambda value: value[:20] if isinstance(value, str) else "",
)
def test_the_simulator_refuses_what_the_codec_refuses(message: Any, error_pattern: str) -> None:
    with pytest.raises(StrategyError, match=error_pattern):
        check_sendable(ManualReplica().replica, message)
    with pytest.raises(MalformedDatagramError, match=error_pattern):
        envelopes.Encoder().encode(in_envelope(message))


@dataclass(frozen=True)
class Even:
    """Checks its own field."""

    number: int
    proposal_id: ProposalID = LOWEST

    def __post_init__(self) -> None:
        assert self.number % 2 == 0, "odd"


@pytest.mark.parametrize(
    "fields",
    ['"number":1', '"number":"2"', '"number":2,"more":1', '"number":2,"proposal_id":[0,"A"]'],
)
def test_an_invalid_message_of_a_known_type_is_malformed(fields: str) -> None:
    encoded = f'{{"type":"even","cluster":"c","chain":"","link":1,"from":"A","to":"B",{fields}}}'

    with pytest.raises(MalformedDatagramError) as caught:
        envelopes.decode_envelope(encoded.encode(), (Even,))

    assert caught.type is MalformedDatagramError


def test_a_message_that_no_method_receives_cannot_be_sent() -> None:
    """A real receiver could not find the message's class."""
    assert not why_message_unsendable(Even(2))
    with pytest.raises(StrategyError, match="the strategy needs a method receive_even"):
        check_sendable(ManualReplica(PreVoting).replica, Even(2))


@dataclass(frozen=True)
class Sync:
    """Has the name of a built-in message."""


@dataclass(frozen=True)
class Crowd:
    """Has a field that cannot be sent."""

    uids: frozenset[str]


class TakesSync(BaseReplicatedValue):
    """Declares a message whose name is taken."""

    def receive_sync(self, envelope: Envelope, message: Any) -> None:  # type: ignore[explicit-override]
        """Do nothing."""


class TakesCrowd(BaseReplicatedValue):
    """Declares a message that cannot be sent."""

    def receive_crowd(self, envelope: Envelope, message: Crowd) -> None:
        """Do nothing."""


class Misspells(BaseReplicatedValue):
    """Has a method for a message that does not exist."""

    def start(self) -> None:  # type: ignore[explicit-override]
        """Do nothing."""

    def receive_odd(self, envelope: Envelope, message: Even) -> None:
        """Do nothing."""


class LacksEnvelope(BaseReplicatedValue):
    """Takes its message as if it were one of Paxos."""

    def receive_even(self, message: Even) -> None:
        """Do nothing."""


class Listens(BaseReplicatedValue):
    """Sees every message, but has a method for only one of this module."""

    def receive(self, envelope: Envelope) -> None:  # type: ignore[explicit-override]
        """Do nothing."""

    def receive_even(self, envelope: Envelope, message: Even) -> None:
        """Do nothing."""


def test_overriding_receive_does_not_hide_a_missing_method() -> None:
    assert [*messages_of(Listens)] == [Even]


@pytest.mark.parametrize(
    "name, error_pattern",
    [
        ("TakesSync", "has a message Sync, but that name is taken"),
        ("TakesCrowd", "servers cannot send: the type of Crowd.uids must be"),
        ("LacksEnvelope", r"'receive_even', which must take \(self, envelope, message\)"),
        ("Misspells", "has a method 'receive_odd'"),
    ],
)
def test_a_wrong_declaration_is_refused_before_any_server_starts(
    name: str, error_pattern: str
) -> None:
    with pytest.raises(UnknownStrategyError, match=error_pattern):
        find_strategy(f"tests.strategies.test_own_messages:{name}")


def test_two_strategies_cannot_have_messages_of_one_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "copied_pre_vote.py").write_text(inspect.getsource(pre_vote))
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(UnknownStrategyError, match="two strategies have a message named"):
        check_strategies_start((PRE_VOTING, "copied_pre_vote:PreVoting"))
