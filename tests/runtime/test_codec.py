"""The JSON encoding of peer messages and durable state: format, round trips and invalid input."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.chain.support import CLUSTER_CONFIG
from tests.runtime import generators

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.chain.links import (
    DecidedLink,
    DurableState,
    Founding,
    Link,
    NewMaster,
    Nothing,
    RequestID,
    Session,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.messages import (
    CORE_MESSAGES,
    Answered,
    AskVouch,
    CatchUp,
    Decided,
    Envelope,
    Forward,
    IAmAt,
    OtherChain,
    Sync,
    Vouch,
    WhereAreYou,
    snake_name,
)
from multipaxos.composition import MESSAGES
from multipaxos.machines.pipelines import LargeRequest
from multipaxos.runtime import codec
from multipaxos.runtime.codec import MalformedDatagramError, conversions
from multipaxos.runtime.codec.envelopes import Encoder, decode_envelope
from multipaxos.speed.parts import FetchPart, SnapshotPart


def set_update(value: str) -> Update:
    return Update(request_id=RequestID("c1", 7), command=("SET", value), since=3)


HELLO_LINK = Updates(updates=(set_update("hello"),))
FOUNDING = Founding(chain_id="9c61f0", machine_kind="register", founders=(("A", "4f1c"),))
MASTER_LINK = NewMaster(uid="A", lease_seconds=2.0, bid="77aa")
PROPOSAL_2A = ProposalID(2, "A")
PROPOSAL_3C = ProposalID(3, "C")
ENVELOPE_JSON = '"cluster":"main","chain":"9c61f0","link":5,"from":"A","to":"B"'
HELLO_JSON = (
    '{"kind":"updates","updates":[{"client":"c1","sequence":7,"since":3,"do":["SET","hello"]}]}'
)
FOUNDING_JSON = (
    '{"kind":"founding","chain":"9c61f0","machine":"register","founders":[["A","4f1c"]]}'
)
MASTER_JSON = '{"kind":"master","uid":"A","lease":2.0,"bid":"77aa"}'


def in_envelope(message: Any) -> Envelope:
    return Envelope(
        cluster="main", chain_id="9c61f0", instance=5, sender="A", receiver="B", message=message
    )


WIRE_EXAMPLES = [
    (Prepare(proposal_id=PROPOSAL_2A), "prepare", '"proposal":[2,"A"]'),
    (
        Promise(
            acceptor="A",
            proposal_id=PROPOSAL_3C,
            accepted_id=PROPOSAL_2A,
            accepted_value=HELLO_LINK,
        ),
        "promise",
        f'"acceptor":"A","proposal":[3,"C"],"accepted":[2,"A"],"value":{HELLO_JSON}',
    ),
    (
        Promise(acceptor="A", proposal_id=PROPOSAL_3C, accepted_id=LOWEST, accepted_value=None),
        "promise",
        '"acceptor":"A","proposal":[3,"C"],"accepted":null,"value":null',
    ),
    (
        Accept(proposal_id=PROPOSAL_2A, value=HELLO_LINK),
        "accept",
        f'"proposal":[2,"A"],"value":{HELLO_JSON}',
    ),
    (
        Accept(proposal_id=PROPOSAL_2A, value=Nothing()),  # A no-op link.
        "accept",
        '"proposal":[2,"A"],"value":{"kind":"nothing"}',
    ),
    (
        Accepted(acceptor="A", proposal_id=PROPOSAL_2A, value=MASTER_LINK),
        "accepted",
        f'"acceptor":"A","proposal":[2,"A"],"value":{MASTER_JSON}',
    ),
    (
        Nack(acceptor="A", proposal_id=PROPOSAL_2A, promised_id=PROPOSAL_3C),
        "nack",
        '"acceptor":"A","proposal":[2,"A"],"promised":[3,"C"]',
    ),
    # Sync reports the sender's position, and the first link on which it may vote.
    (Sync(votes_from=3), "sync", '"votes_from":3'),
    (
        CatchUp(
            founding=FOUNDING,
            snapshot=Snapshot(
                value="x",
                sessions={"c1": Session(sequence=7, link=4, result=None)},
                forgotten_before=2,  # Client sessions last used before this link may be evicted.
                master=MASTER_LINK,
            ),
        ),
        "catch_up",
        (
            f'"founding":{FOUNDING_JSON},'
            f'"snapshot":{{"value":"x","sessions":[["c1",7,4,null]],"forgotten_before":2,"master":{MASTER_JSON}}}'
        ),
    ),
    (
        Decided(
            links=(
                DecidedLink(number=3, link=Nothing()),
                DecidedLink(number=4, link=MASTER_LINK),
            )
        ),
        "decided",
        f'"links":[[3,{{"kind":"nothing"}}],[4,{MASTER_JSON}]]',
    ),
    (
        # Chunk 2 of the snapshot at link 9.
        SnapshotPart(founding=FOUNDING, at=9, number=2, is_last=True, snapshot=Snapshot(value="x")),
        "snapshot_part",
        (
            f'"founding":{FOUNDING_JSON},"at":9,"number":2,"last":true,'
            '"snapshot":{"value":"x","sessions":[],"forgotten_before":0,"master":null}'
        ),
    ),
    (FetchPart(at=9, number=2), "fetch_part", '"at":9,"number":2'),
    (OtherChain(), "other_chain", ""),  # The sender belongs to a different chain.
    (
        Forward(updates=(Update(request_id=RequestID("c1", 8), command=("GET",), since=3),)),
        "forward",
        '"updates":[{"client":"c1","sequence":8,"since":3,"do":["GET"]}]',
    ),
    (
        Answered(request_id=RequestID("c1", 8), link=4, result="x"),
        "answered",
        '"client":"c1","sequence":8,"at":4,"result":"x"',
    ),
    (AskVouch(round_id="9e"), "ask_vouch", '"round_id":"9e"'),
    (
        Vouch(birth="4f1c", no_promise_since=3, round_id="9e"),
        "vouch",
        '"birth":"4f1c","no_promise_since":3,"round_id":"9e"',
    ),
    (WhereAreYou(birth="4f1c"), "where_are_you", '"birth":"4f1c"'),
    (
        IAmAt(
            asked_in="4f1c",
            birth="a200",
            newborn=False,  # True if the sender knows no chain yet.
            may_have_voted_on=5,
            founders=(("A", "4f1c"),),
            founding=FOUNDING,
        ),
        "i_am_at",
        (
            '"asked_in":"4f1c","birth":"a200","newborn":false,"voted":5,'
            f'"founders":[["A","4f1c"]],"founding":{FOUNDING_JSON}'
        ),
    ),
    (
        Accept(proposal_id=PROPOSAL_2A, value=FOUNDING),
        "accept",
        f'"proposal":[2,"A"],"value":{FOUNDING_JSON}',
    ),
]


@pytest.mark.parametrize("message, type_, fields", WIRE_EXAMPLES)
def test_every_message_has_the_documented_form(message: Any, type_: str, fields: str) -> None:
    tail = f",{fields}" if fields else ""
    text = f'{{"type":"{type_}",{ENVELOPE_JSON}{tail}}}'

    datagram = codec.encode_envelope(in_envelope(message))

    assert datagram.decode() == text
    assert codec.decode_envelope(datagram) == in_envelope(message)


def test_every_type_of_message_is_tested() -> None:
    """Messages of protocol extensions need no example: their encoding follows from their fields."""
    tags = set(map(snake_name, MESSAGES.values()))

    assert {type_ for _, type_, _ in WIRE_EXAMPLES} >= set(map(snake_name, CORE_MESSAGES))
    assert set(generators.messages) == tags


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("type_", generators.messages)
def test_envelopes_survive_the_round_trip(type_: str) -> None:

    @settings(max_examples=40)
    @given(generators.envelopes(type_))
    def check(envelope: Envelope) -> None:
        assert codec.decode_envelope(codec.encode_envelope(envelope)) == envelope

    check()


def test_a_message_that_is_encoded_again_gets_its_new_envelope() -> None:
    """The encoder caches the last message, but must not cache its receiver."""
    message = Sync(votes_from=0)
    encoder = Encoder()
    sent = [
        Envelope(
            cluster="c",
            chain_id="d",
            sender="A",
            receiver=receiver,
            instance=instance,
            message=message,
        )
        for receiver, instance in (("B", 1), ("C", 2))
    ]

    assert [decode_envelope(encoder.encode(envelope)) for envelope in sent] == sent


@pytest.mark.no_coverage
@given(generators.links)
def test_links_survive_the_round_trip(link: Link) -> None:
    assert codec.decode_link(codec.encode_link(link)) == link


@pytest.mark.slow
@pytest.mark.no_coverage
@settings(max_examples=50)
@given(generators.durable_states)
def test_durable_state_survives_the_round_trip(state: DurableState) -> None:
    whole = codec.decode_state(codec.encode_state(state))
    snapshot = codec.decode_snapshot(codec.encode_snapshot(state.snapshot))
    parts = codec.decode_votes(codec.encode_votes(state), snapshot)

    assert whole == parts == state
    assert list(whole.snapshot.sessions) == list(state.snapshot.sessions)
    assert list(snapshot.sessions) == list(state.snapshot.sessions)


# ------------------------------------------------------------------------------------------ garbage


def decode_or_refuse(datagram: bytes) -> None:
    """Check that *datagram* either survives a round trip or raises MalformedDatagramError."""
    try:
        envelope = codec.decode_envelope(datagram)
    except MalformedDatagramError as error:
        check_error_message(error)
    else:
        assert codec.decode_envelope(codec.encode_envelope(envelope)) == envelope


def check_error_message(error: MalformedDatagramError) -> None:
    assert str(error).isprintable()
    assert str(error).isascii()
    assert 0 < len(str(error)) <= 200


@given(st.binary(max_size=300))
def test_random_bytes_raise_only_the_malformed_error(datagram: bytes) -> None:
    decode_or_refuse(datagram)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | generators.strings,
    lambda inner: st.lists(inner) | st.dictionaries(generators.strings, inner),
    max_leaves=20,
)


@pytest.mark.no_coverage
@settings(max_examples=50)
@given(json_values)
def test_random_json_raises_only_the_malformed_error(value: Any) -> None:
    decode_or_refuse(json.dumps(value).encode())


def json_paths(value: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    yield path
    if isinstance(value, dict | list):
        children = value.items() if isinstance(value, dict) else enumerate(value)
        for key, part in children:
            yield from json_paths(part, (*path, key))


@pytest.mark.no_coverage
@settings(max_examples=50)
@given(generators.envelopes(), json_values, st.data())
def test_a_datagram_with_a_replaced_field_raises_only_the_malformed_error(
    envelope: Envelope, value: Any, data: st.DataObject
) -> None:
    document = json.loads(codec.encode_envelope(envelope))
    *parent_keys, last = data.draw(st.sampled_from(list(json_paths(document))[1:]))
    part = document
    for key in parent_keys:
        part = part[key]
    part[last] = value

    decode_or_refuse(json.dumps(document).encode())


@pytest.mark.no_coverage
@settings(max_examples=50)
@given(generators.envelopes(), st.data())
def test_a_datagram_with_changed_bytes_raises_only_the_malformed_error(
    envelope: Envelope, data: st.DataObject
) -> None:
    datagram = bytearray(codec.encode_envelope(envelope))
    offset = data.draw(st.integers(0, len(datagram) - 1))
    length = data.draw(st.integers(0, 3))

    datagram[offset : offset + length] = data.draw(st.binary(max_size=3))

    decode_or_refuse(bytes(datagram))


VALID_FIELDS = json.loads(
    codec.encode_envelope(in_envelope(Accept(proposal_id=PROPOSAL_2A, value=HELLO_LINK)))
)


def with_fields(**fields: Any) -> bytes:
    return json.dumps(VALID_FIELDS | fields).encode()


def answer_datagram(result: object) -> bytes:
    head = {name: VALID_FIELDS[name] for name in ("cluster", "chain", "link", "from", "to")}
    body = {"client": "c1", "sequence": 7, "at": 3, "result": result}
    return json.dumps({"type": "answered", **head, **body}).encode()


def catch_up_datagram(value: object) -> bytes:
    head = {name: VALID_FIELDS[name] for name in ("cluster", "chain", "link", "from", "to")}
    founding = {"kind": "founding", "chain": "c", "machine": "register", "founders": []}
    snapshot = {"value": value, "sessions": [], "forgotten_before": 0, "master": None}
    return json.dumps(
        {"type": "catch_up", **head, "founding": founding, "snapshot": snapshot}
    ).encode()


def with_update(**fields: Any) -> bytes:
    update = {"client": "c1", "sequence": 7, "since": 3, "do": ["SET", "hello"]} | fields
    return with_fields(value={"kind": "updates", "updates": [update]})


def with_raw_json(text: str, value: bytes) -> bytes:
    """Return a valid datagram in which the raw bytes *value* replace *text*."""
    datagram = codec.encode_envelope(in_envelope(Accept(proposal_id=PROPOSAL_2A, value=HELLO_LINK)))
    assert text.encode() in datagram
    return datagram.replace(text.encode(), value)


GARBAGE = {
    "empty": b"",
    "one zero byte": b"\0",
    "null": b"null",
    "a list": b"[]",
    "an empty object": b"{}",
    "two objects": with_fields() + b"{}",
    "not UTF-8": with_raw_json("hello", b"\xff\xfe"),
    "a surrogate in UTF-8": with_raw_json("hello", b"\xed\xa0\x80"),
    "a lone high surrogate": with_raw_json("hello", b"\\ud800"),
    "a lone low surrogate": with_raw_json("hello", b"\\udc00 hello"),
    "surrogates in the wrong order": with_raw_json("hello", b"\\udc00\\ud800"),
    "deep arrays": b"[" * 60_000,
    "deep objects": b'{"x":' * 12_000,
    "deep arrays in an unknown field": with_raw_json('"link":5', b'"x":' + b"[" * 60_000),
    "NaN": with_raw_json('"link":5', b'"link":NaN'),
    "Infinity": with_raw_json('"link":5', b'"link":-Infinity'),
    "a huge float": with_raw_json('"link":5', b'"link":1e999'),
    "a huge integer": with_raw_json('"link":5', b'"link":' + b"9" * 50_000),
    "a link beyond 2**53": with_fields(link=2**53),
    "a negative link": with_fields(link=-1),
    "a fractional link": with_fields(link=5.0),
    "a link that is a text": with_fields(link="5"),
    "a link that is true": with_fields(link=True),
    "an unknown field": with_fields(extra=1),
    "a missing field": json.dumps({k: v for k, v in VALID_FIELDS.items() if k != "to"}).encode(),
    "an unknown type": with_fields(type="coup"),
    "no type": json.dumps({k: v for k, v in VALID_FIELDS.items() if k != "type"}).encode(),
    "a type that is a list": with_fields(type=["accept"]),
    "an empty cluster": with_fields(cluster=""),
    "a long cluster": with_fields(cluster="c" * 33),
    "a cluster with a space": with_fields(cluster="ma in"),
    "a cluster with a line end": with_fields(cluster="main\n"),
    "a cluster with foreign letters": with_fields(cluster="mäin"),
    "a long chain id": with_fields(chain="c" * 33),
    "an empty sender": with_fields(**{"from": ""}),
    "a long sender": with_fields(**{"from": "A" * 17}),
    "a receiver with a dot": with_fields(to="a.b"),
    "a receiver that is null": with_fields(to=None),
    "a proposal that is null": with_fields(proposal=None),
    "a short proposal": with_fields(proposal=[2]),
    "a long proposal": with_fields(proposal=[2, "A", "B"]),
    "proposal number zero": with_fields(proposal=[0, "A"]),
    "a high proposal number": with_fields(proposal=[10**9 + 1, "A"]),
    "a proposal without a uid": with_fields(proposal=[2, ""]),
    "a value that is null": with_fields(value=None),
    "a value that is a text": with_fields(value="hello"),
    "an unknown kind of link": with_fields(value={"kind": "war"}),
    "an unknown field of a link": with_fields(value={"kind": "nothing", "why": 1}),
    "a command that is a text": with_update(do="delete"),
    "a command without a name": with_update(do=[]),
    "a command with null": with_update(do=["SET", None]),
    "a command with a number": with_update(do=["SET", 1]),
    "a result that is a fraction": answer_datagram(1.5),
    "a result that is an object": answer_datagram({"error": 1}),
    "a result in a deep list": answer_datagram([{}]),
    "a deep result": answer_datagram(0).replace(
        b'"result": 0', b'"result": ' + b"[" * 400 + b"]" * 400
    ),
    "a deep state": catch_up_datagram(0).replace(
        b'"value": 0', b'"value": ' + b"[" * 900 + b"]" * 900
    ),
    "an empty client": with_update(client=""),
    "a long client": with_update(client="c" * 41),
    "a client with a space": with_update(client="c 1"),
    "a sequence beyond 2**53": with_update(sequence=2**53),
    "a lease of zero": with_fields(value=json.loads(MASTER_JSON) | {"lease": 0}),
    "a negative lease": with_fields(value=json.loads(MASTER_JSON) | {"lease": -1.5}),
    "a lease of a day": with_fields(value=json.loads(MASTER_JSON) | {"lease": 86400}),
    "a lease that is true": with_fields(value=json.loads(MASTER_JSON) | {"lease": True}),
    "ten founders": with_fields(
        value=json.loads(FOUNDING_JSON) | {"founders": [[f"S{i}", "x"] for i in range(10)]}
    ),
    "a founder twice": with_fields(
        value=json.loads(FOUNDING_JSON) | {"founders": [["A", "x"], ["A", "y"]]}
    ),
    "an acceptance without a value": json.dumps(
        VALID_FIELDS | {"type": "promise", "acceptor": "A", "accepted": [1, "A"], "value": None}
    ).encode(),
    "a value without an acceptance": json.dumps(
        VALID_FIELDS | {"type": "promise", "acceptor": "A", "accepted": None}
    ).encode(),
    "an acceptance above the promise": json.dumps(
        VALID_FIELDS | {"type": "promise", "acceptor": "A", "accepted": [3, "A"]}
    ).encode(),
    "a session twice": codec.encode_envelope(in_envelope(WIRE_EXAMPLES[8][0])).replace(
        b'["c1",7,4,null]', b'["c1",7,4,null],["c1",8,5,null]'
    ),
}


@pytest.mark.parametrize("name", GARBAGE)
def test_garbage_raises_the_malformed_error(name: str) -> None:
    with pytest.raises(MalformedDatagramError) as caught:
        codec.decode_envelope(GARBAGE[name])

    check_error_message(caught.value)


def test_the_base_datagram_of_these_tests_is_valid() -> None:
    """The cases above fail for the one thing that is wrong with them, and for no other."""
    assert codec.decode_envelope(with_fields()).message == Accept(
        proposal_id=PROPOSAL_2A, value=HELLO_LINK
    )
    assert codec.decode_envelope(with_update()).message == Accept(
        proposal_id=PROPOSAL_2A, value=HELLO_LINK
    )


@pytest.mark.parametrize("value", ["", "\0\x1b[31m\n", "ÄÖ€😀\u2028", '"\\/', "\ufffe\U0010ffff"])
def test_any_string_can_be_a_value(value: str) -> None:
    link = Updates(updates=(set_update(value),))

    assert codec.decode_link(codec.encode_link(link)) == link


@pytest.mark.parametrize(
    "change",
    [{"command": ()}, {"command": ("SET", 7)}, {"command": ("SET", "\ud800")}, {"since": -1}],
)
def test_a_link_that_could_not_be_read_is_not_written(change: dict[str, Any]) -> None:
    long = set_update("x" * 1000)
    link = Updates(updates=(long, set_update("y")))
    assert codec.decode_link(codec.encode_link(link)) == link

    with pytest.raises(MalformedDatagramError):
        codec.encode_link(Updates(updates=(long, replace(set_update("y"), **change))))


@pytest.mark.parametrize("value", ["\ud800", "a\udfffb", "\udc00\ud800"])
def test_lone_surrogates_cannot_be_sent(value: str) -> None:
    update = set_update(value)
    state = DurableState(birth="b", snapshot=Snapshot(value=value))

    with pytest.raises(MalformedDatagramError):
        codec.value_bytes(value)
    with pytest.raises(MalformedDatagramError):
        codec.encode_envelope(in_envelope(Forward(updates=(update,))))
    with pytest.raises(MalformedDatagramError):
        codec.encode_state(state)


@pytest.mark.parametrize(
    "envelope",
    [
        replace(in_envelope(OtherChain()), cluster="two words"),
        replace(in_envelope(OtherChain()), instance=2**53),
        replace(in_envelope(OtherChain()), sender=""),
        in_envelope(Sync(votes_from=0, digest=(1, 2**32))),
        in_envelope(Prepare(proposal_id=LOWEST)),
        in_envelope(Accept(proposal_id=PROPOSAL_2A, value=None)),
        in_envelope(Accept(proposal_id=PROPOSAL_2A, value="a bare text")),
        in_envelope(
            Forward(updates=(Update(request_id=RequestID("c 1", 1), command=("GET",), since=3),))
        ),
        in_envelope(
            Accept(proposal_id=PROPOSAL_2A, value=replace(MASTER_LINK, lease_seconds=float("nan")))
        ),
    ],
)
def test_an_invalid_envelope_is_not_encoded(envelope: Envelope) -> None:
    with pytest.raises(MalformedDatagramError):
        codec.encode_envelope(envelope)


@pytest.mark.parametrize(
    "old, new",
    [
        (b'"accepted":[2,"A"]', b'"accepted":[4,"A"]'),
        (b'"accepted":[2,"A"]', b'"accepted":null'),
        (b'"promised":[3,"C"]', b'"promised":null'),
        (b'"votes_from":0', b'"votes_from":-1'),
        (b'"founders":[]', b'"founders":[["A","x"],["A","x"]]'),
        (b'"sessions":[]', b'"sessions":[["c",1,1,null],["c",1,1,null]]'),
        (b'"birth":"4f1c"', b'"birth":""'),
        (b'"promises":0', b'"promises":4'),  # A phase 1 quorum larger than the cluster.
        (b'"uid":"B"', b'"uid":"A"'),
    ],
)
def test_an_impossible_state_is_refused(old: bytes, new: bytes) -> None:
    """The decoder must check this itself, because assertions may be disabled."""
    state = DurableState(
        birth="4f1c",
        acceptor=AcceptorState(
            promised_id=PROPOSAL_3C, accepted_id=PROPOSAL_2A, accepted_value=HELLO_LINK
        ),
        snapshot=Snapshot(charter=CLUSTER_CONFIG),
    )
    text = codec.encode_state(state)
    assert old in text

    with pytest.raises(MalformedDatagramError):
        codec.decode_state(text.replace(old, new, 1))


def test_a_probe_reply_from_an_older_release_has_no_protocol_version() -> None:
    """An older release echoes the probe's birth field, including our own version suffix."""
    probe = in_envelope(WhereAreYou(birth="4f1c", release=1))
    answer = in_envelope(
        IAmAt(
            asked_in="4f1c",
            birth="a200",
            newborn=False,
            may_have_voted_on=3,
            founders=(),
            founding=None,
        )
    )
    probe_id = json.loads(codec.encode_envelope(probe))["birth"]
    text = codec.encode_envelope(answer).replace(
        b'"asked_in":"4f1c"', b'"asked_in":"%s"' % probe_id.encode()
    )

    assert probe_id == "4f1c:1"
    assert codec.decode_envelope(codec.encode_envelope(probe)) == probe
    assert codec.decode_envelope(text) == answer


@pytest.mark.parametrize(
    "is_valid, good, bad",
    [
        (codec.is_uid, ["A", "server-1_b", "Z" * 16], ["", "a b", "Z" * 17, "A\n", "é", "a.b"]),
        (codec.is_cluster_name, ["main", "a.b-c_d", "z" * 32], ["", "z" * 33, "a:b", "main\n"]),
        (codec.is_client_id, ["c", "10.0.0.1:99", "z" * 40], ["", "z" * 41, "a/b", "c\n"]),
    ],
)
def test_names_are_validated_by_one_rule(is_valid: Any, good: Any, bad: Any) -> None:
    assert all(is_valid(name) for name in good)
    assert not any(is_valid(name) for name in bad)


def test_a_link_is_encoded_once_until_a_large_one_displaces_it() -> None:
    """A link is sent to each peer and saved, but large encodings must not pile up in the cache."""
    short = Updates(updates=(set_update("x"),))
    text = codec.encode_link(short)
    assert codec.encode_link(short) is text

    codec.encode_link(Updates(updates=(set_update("x" * 9 * 2**20),)))

    assert codec.encode_link(short) is not text


def test_a_thread_that_has_waited_takes_the_encoding_of_a_large_link_from_the_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    update = replace(set_update("x"), command=LargeRequest(("SET", "key", "x" * 2**20)))
    link = Updates(updates=(update,))
    encoded_by_the_other = []

    @contextmanager
    def wait_for_the_other() -> Iterator[None]:
        monkeypatch.undo()
        encoded_by_the_other.append(codec.encode_link(link))
        yield

    monkeypatch.setattr(conversions, "_large_encoding_lock", wait_for_the_other())

    assert codec.encode_link(link) is encoded_by_the_other[0]


def test_a_large_link_is_decoded_once() -> None:
    """The same link may arrive from each peer."""
    link = Updates(updates=(set_update("x" * 1_000_000),))
    encoded = conversions.encode_link(link).replace(b"xx", b"yy")

    first = conversions.link_from_raw(msgspec.Raw(encoded))
    second = conversions.link_from_raw(msgspec.Raw(encoded))

    assert first is second
    assert first == Updates(updates=(set_update("y" * 1_000_000),))
