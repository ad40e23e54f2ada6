"""A large request behaves like any other, although it is encoded and hashed in chunks."""

from itertools import chain

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Raw
from tests.runtime.fake_sockets import envelope_from_a

from composable_paxos import Accept, ProposalID
from multipaxos.chain.links import DecidedLink, RequestID, Update, Updates
from multipaxos.chain.messages import Decided, Forward
from multipaxos.machines import chunking, pipelines, state_machine
from multipaxos.machines.collections import tree
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.databases import append_database
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import (
    LargeRequest,
    measure_if_large,
    pack_pipeline,
    pack_transaction,
)
from multipaxos.runtime.codec import chunked_json, decode_envelope
from multipaxos.runtime.codec.chunked_json import MalformedDatagramError, SlowEncodingError, to_json
from multipaxos.runtime.codec.envelopes import Encoder
from multipaxos.thresholds import LARGE_ARGUMENT_COUNT

MACHINE = PipelinedMachine(Dictionary())
ARGUMENTS = st.lists(st.text('",\\]\0a😀', max_size=4), min_size=1, max_size=30).map(tuple)
LARGE_PIPELINE = pack_pipeline(
    [("SET", f"k{index}", '",😀\0' * 100_000) for index in range(9)], reads=False
)


@pytest.fixture
def tiny_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunking, "CHUNK_ITEMS", 3)
    monkeypatch.setattr(chunking, "CHUNK_CHARACTERS", 5)
    monkeypatch.setattr(chunked_json, "CHUNK_CHARACTERS", 5)


@pytest.mark.usefixtures("tiny_chunks")
@given(ARGUMENTS)
def test_arguments_have_the_same_json_in_chunks(arguments: tuple[str, ...]) -> None:
    unchunked = to_json(arguments)

    assert b"".join(chunked_json.encode_strings(arguments)) == unchunked
    assert chunked_json.decode_strings(Raw(unchunked)) == arguments


@pytest.mark.usefixtures("tiny_chunks")
@pytest.mark.parametrize("argument", ["", "ab", ",", '",', '","', "\\"])
def test_no_argument_can_prevent_chunked_decoding(
    argument: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client can send arguments that look like JSON separators."""
    lengths = []
    decode = chunked_json.decode
    monkeypatch.setattr(
        chunked_json,
        "decode",
        lambda *arguments: lengths.append(len(arguments[0])) or decode(*arguments),
    )

    assert chunked_json.decode_strings(Raw(to_json([argument] * 100))) == (argument,) * 100
    assert max(lengths) < 20


@pytest.mark.usefixtures("tiny_chunks")
@pytest.mark.parametrize(
    "malformed_json",
    [b"[]", b'["abcdef","b",]', b'[1,"abcdef","b"]', b'["abcdef","b"', b'{"abcdef":"a","b":"c"}'],
)
def test_anything_but_a_list_of_strings_is_malformed(malformed_json: bytes) -> None:
    with pytest.raises(MalformedDatagramError):
        chunked_json.decode_strings(Raw(malformed_json))


def test_an_unknown_object_raises_a_type_error_and_not_a_slow_encoding_error() -> None:
    with pytest.raises(TypeError, match="object cannot be encoded as JSON"):
        to_json([object()], fail_if_slow=True)


@pytest.mark.usefixtures("tiny_chunks")
@given(st.lists(ARGUMENTS, min_size=1, max_size=4), st.booleans())
def test_cached_sizes_and_keys_match_the_ordinary_request(
    keys: list[tuple], has_flush: bool
) -> None:
    """Servers must agree on the order of the keys, whether or not they have cached them."""
    commands = [
        append_database(("DEL", *command_keys), index)
        for index, command_keys in enumerate(keys * 2)
    ]
    ordinary = pack_transaction({"w": None}, [*commands, *[("FLUSHDB",)] * has_flush, commands[0]])

    large = LargeRequest(ordinary)

    assert (large, tuple(large), large.json_bytes) == (ordinary, ordinary, len(to_json(ordinary)))
    for measure in (pipelines.split_request, chunking.count_characters, MACHINE.keys):
        assert measure(large) == measure(ordinary)
    assert MACHINE.keys_of_all([large]) == MACHINE.keys_of_all([ordinary])
    assert MACHINE.keys_of_all([large]) is MACHINE.keys_of_all([large])
    states = Map(dict.fromkeys(keys[0], "v")), Map()
    assert MACHINE.changes(*states, large) == MACHINE.changes(*states, ordinary)


@given(ARGUMENTS, ARGUMENTS)
def test_many_keys_are_found_as_in_a_set(keys: tuple[str, ...], wanted: tuple[str, ...]) -> None:
    indexed_keys = chunking.IndexedKeyTuple(keys)
    common_keys = {*keys} & {*wanted}

    assert indexed_keys.isdisjoint(wanted) == (not common_keys)
    assert (
        {*chunking.intersect_keys(indexed_keys, wanted)}
        == {*chunking.intersect_keys(keys, wanted)}
        == common_keys
    )


@pytest.mark.usefixtures("tiny_chunks")
@given(ARGUMENTS)
def test_the_digest_is_the_same_in_chunks(keys: tuple[str, ...]) -> None:
    """Earlier releases compute the digest without chunks."""
    state = Map(chain(zip(keys[::3], keys, strict=False), [(keys[-1], ("v", 7))]))
    unchunked = state_machine.digest_after(5, state, keys, MACHINE)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(state_machine, "CHUNK_ITEMS", 0)
        assert state_machine.digest_after(5, state, keys, MACHINE) == unchunked


def test_a_malformed_pipeline_is_not_measured() -> None:
    command = ("PIPELINE", *["x"] * LARGE_ARGUMENT_COUNT)

    assert measure_if_large(command, MACHINE) is command


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Forward, Accept, Decided])
def test_a_large_request_has_the_same_wire_format_as_an_ordinary_one(kind: type) -> None:
    """Earlier releases must be able to decode the request."""

    def envelope_of(command: tuple[str, ...]) -> object:
        # The metadata is arbitrary: a request's earliest link (since), the microseconds since the
        # previous link (passed), and the link's id (tag).
        short = Update(request_id=RequestID("b", 1), command=("INCR", "n"), since=1)
        updates = short, Update(request_id=RequestID("c", 2), command=command, since=3)
        link = Updates(updates=updates, passed=4, tag="t")
        messages = {
            Forward: Forward(updates=updates),
            Accept: Accept(proposal_id=ProposalID(2, "A"), value=link),
            Decided: Decided(links=(DecidedLink(5, link),)),
        }
        return envelope_from_a(messages[kind])

    large = envelope_of(measure_if_large(LARGE_PIPELINE, MACHINE))

    with pytest.raises(SlowEncodingError):
        Encoder().encode(large, fail_if_slow=True)
    written = Encoder().encode(large)
    assert written == Encoder().encode(envelope_of(LARGE_PIPELINE))
    # With another key, the link is in no cache.
    arrived = decode_envelope(written.replace(b'"k0"', b'"new"'))
    assert arrived == envelope_of((*LARGE_PIPELINE[:3], "new", *LARGE_PIPELINE[4:]))
    message = arrived.message
    container = message.links[0].link if kind is Decided else getattr(message, "value", message)
    assert [type(update.command) for update in container.updates] == [tuple, LargeRequest]


def test_a_collection_has_the_same_digest_in_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Release 0.5.0 computes the digest without chunks."""
    machine = Dictionary()
    push = ("RPUSH", "list", *(f"é{index}" for index in range(300)))
    unchunked = machine.apply(machine.initial(), push)
    monkeypatch.setattr(tree, "CHUNK_CHARACTERS", 0)

    assert machine.apply(machine.initial(), push) == unchunked
