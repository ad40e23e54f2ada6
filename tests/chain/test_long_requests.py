"""A long request is measured once, and handled in pieces. Nothing else about it differs."""

from itertools import chain

import pytest
from hypothesis import given
from hypothesis import strategies as st
from immutables import Map
from msgspec import Raw
from tests.runtime.sockets import from_a

from composable_paxos import Accept, ProposalID
from multipaxos.chain.links import DecidedLink, RequestID, Update, Updates
from multipaxos.chain.messages import Decided, Forward
from multipaxos.machines import pieces, pipelines, state_machine
from multipaxos.machines.collections import tree
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyspace.databases import tagged
from multipaxos.machines.pipelines import LongRequest, measured, pack, pack_transaction
from multipaxos.runtime.codec import decode_envelope, text
from multipaxos.runtime.codec.envelopes import Encoder
from multipaxos.runtime.codec.text import MalformedDatagramError, TakesLongError, as_json
from multipaxos.thresholds import LONG_WORDS

MACHINE = Pipelined(Dictionary())
WORDS = st.lists(st.text('",\\]\0a😀', max_size=4), min_size=1, max_size=30).map(tuple)
LONG = pack([("SET", f"k{at}", '",😀\0' * 100_000) for at in range(9)], reads=False)


@pytest.fixture
def tiny_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a few characters fill a piece."""
    monkeypatch.setattr(pieces, "PIECE_WORDS", 3)
    monkeypatch.setattr(pieces, "PIECE_CHARACTERS", 5)
    monkeypatch.setattr(text, "PIECE_CHARACTERS", 5)


@pytest.mark.usefixtures("tiny_pieces")
@given(WORDS)
def test_words_have_the_same_json_in_pieces(words: tuple[str, ...]) -> None:
    """Even those that look like what stands between two."""
    whole = as_json(words)

    assert b"".join(text.encode_words(words)) == whole
    assert text.decode_words(Raw(whole)) == words


@pytest.mark.usefixtures("tiny_pieces")
@pytest.mark.parametrize("word", ["", "ab", ",", '",', '","', "\\"])
def test_no_word_has_a_list_decoded_at_once(word: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A client chooses the words."""
    lengths, decode = [], text.decode
    monkeypatch.setattr(
        text, "decode", lambda *given: lengths.append(len(given[0])) or decode(*given)
    )

    assert text.decode_words(Raw(as_json([word] * 100))) == (word,) * 100
    assert max(lengths) < 20


@pytest.mark.usefixtures("tiny_pieces")
@pytest.mark.parametrize(
    "wrong",
    [b"[]", b'["abcdef","b",]', b'[1,"abcdef","b"]', b'["abcdef","b"', b'{"abcdef":"a","b":"c"}'],
)
def test_anything_but_a_list_of_words_is_malformed(wrong: bytes) -> None:
    """Wherever it is cut."""
    with pytest.raises(MalformedDatagramError):
        text.decode_words(Raw(wrong))


def test_only_a_long_part_takes_long() -> None:
    """Any other unknown object is a programming error."""
    with pytest.raises(TypeError, match="object has no form in JSON"):
        as_json([object()], at_once=True)


@pytest.mark.usefixtures("tiny_pieces")
@given(st.lists(WORDS, min_size=1, max_size=4), st.booleans())
def test_its_measures_are_those_of_the_plain_request(keys: list[tuple], clears: bool) -> None:
    """Servers must agree on the order of its keys, whether they have measured it or not."""
    commands = [tagged(("DEL", *some), at) for at, some in enumerate(keys * 2)]
    plain = pack_transaction({"w": None}, [*commands, *[("FLUSHDB",)] * clears, commands[0]])

    long = LongRequest(plain)

    assert (long, tuple(long), long.size) == (plain, plain, len(as_json(plain)))
    for measure in (pipelines.parts_of, pieces.characters_in, MACHINE.keys):
        assert measure(long) == measure(plain)
    assert MACHINE.keys_of_all([long]) == MACHINE.keys_of_all([plain])
    assert MACHINE.keys_of_all([long]) is MACHINE.keys_of_all([long])
    states = Map(dict.fromkeys(keys[0], "v")), Map()
    assert MACHINE.changes(*states, long) == MACHINE.changes(*states, plain)


@given(WORDS, WORDS)
def test_many_keys_are_found_as_in_a_set(keys: tuple[str, ...], wanted: tuple[str, ...]) -> None:
    """A read must wait if a link in flight has its key."""
    many, both = pieces.ManyKeys(keys), {*keys} & {*wanted}

    assert many.isdisjoint(wanted) == (not both)
    assert {*pieces.among(many, wanted)} == {*pieces.among(keys, wanted)} == both


@pytest.mark.usefixtures("tiny_pieces")
@given(WORDS)
def test_the_digest_is_the_same_in_pieces(keys: tuple[str, ...]) -> None:
    """Earlier releases compute it at once."""
    state = Map(chain(zip(keys[::3], keys, strict=False), [(keys[-1], ("v", 7))]))
    whole = state_machine.digest_after(5, state, keys, MACHINE)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(state_machine, "PIECE_WORDS", 0)
        assert state_machine.digest_after(5, state, keys, MACHINE) == whole


def test_a_malformed_pipeline_is_not_measured() -> None:
    """It is refused as ever."""
    command = ("PIPELINE", *["x"] * LONG_WORDS)

    assert measured(command, MACHINE) is command


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Forward, Accept, Decided])
def test_it_travels_as_a_plain_request_does(kind: type) -> None:
    """So earlier releases read it. It is never encoded at once, and it arrives measured."""

    def envelope_of(command: tuple[str, ...]) -> object:
        short = Update(request_id=RequestID("b", 1), command=("INCR", "n"), since=1)
        updates = short, Update(request_id=RequestID("c", 2), command=command, since=3)
        link = Updates(updates=updates, passed=4, tag="t")
        messages = {
            Forward: Forward(updates=updates),
            Accept: Accept(proposal_id=ProposalID(2, "A"), value=link),
            Decided: Decided(links=(DecidedLink(5, link),)),
        }
        return from_a(messages[kind])

    long = envelope_of(measured(LONG, MACHINE))

    with pytest.raises(TakesLongError):
        Encoder().encode(long, at_once=True)
    written = Encoder().encode(long)
    assert written == Encoder().encode(envelope_of(LONG))
    # With another key, the link is in no cache.
    arrived = decode_envelope(written.replace(b'"k0"', b'"new"'))
    assert arrived == envelope_of((*LONG[:3], "new", *LONG[4:]))
    message = arrived.message
    holder = message.links[0].link if kind is Decided else getattr(message, "value", message)
    assert [type(update.command) for update in holder.updates] == [tuple, LongRequest]


def test_a_collection_has_the_same_digest_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers of 0.5.0 compute it at once."""
    machine, push = Dictionary(), ("RPUSH", "list", *(f"é{at}" for at in range(300)))
    at_once = machine.apply(machine.initial(), push)
    monkeypatch.setattr(tree, "PIECE_CHARACTERS", 0)

    assert machine.apply(machine.initial(), push) == at_once
