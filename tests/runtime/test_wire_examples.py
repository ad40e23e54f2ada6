"""The codec reads and writes the examples in stored/, which pin the format between servers."""

import json

from tests.runtime.wire_examples import LINKS, MESSAGES, STATE

from multipaxos.chain.messages import CORE_MESSAGES
from multipaxos.runtime import codec
from multipaxos.runtime.codec import wire


def test_every_core_message_has_an_example_that_survives_a_round_trip() -> None:
    covered = set()
    for example in MESSAGES.values():
        envelope = codec.decode_envelope(json.dumps(example).encode())
        assert json.loads(codec.encode_envelope(envelope)) == example
        covered.add(type(envelope.message))

    assert covered >= set(CORE_MESSAGES)


def test_every_kind_of_link_has_an_example_that_survives_a_round_trip() -> None:
    covered = set()
    for example in LINKS.values():
        link = codec.decode_link(json.dumps(example).encode())
        assert json.loads(codec.encode_link(link)) == example
        covered.add(f"Wire{type(link).__name__}")

    assert covered == {structure.__name__ for structure in wire.WireLink.__args__}


def test_the_durable_state_survives_a_round_trip() -> None:
    state = codec.decode_state(json.dumps(STATE).encode())

    assert json.loads(codec.encode_state(state)) == STATE
