"""Length-prefixed framing of the messages that servers exchange over TCP."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.peers.frames import (
    FRAME_BYTES_MAX,
    FrameReader,
    length_prefix,
)


@pytest.mark.slow
@given(st.lists(st.binary(max_size=20), max_size=5), st.data())
def test_messages_survive_any_split_of_the_stream(
    messages: list[bytes], data: st.DataObject
) -> None:
    stream = b"".join(length_prefix(message) + message for message in messages)
    reader = FrameReader()
    read = []

    while stream:
        length = data.draw(st.integers(1, len(stream)))
        reader.feed(stream[:length])
        stream = stream[length:]
        while (message := reader.next_message()) is not None:
            read.append(message)

    assert read == messages


def test_the_header_is_the_length_in_four_bytes() -> None:
    assert length_prefix(b"x" * 258) == b"\x00\x00\x01\x02"


@pytest.mark.parametrize("length", [FRAME_BYTES_MAX + 1, 2**32 - 1])
def test_a_frame_that_is_too_long_is_refused_when_it_is_announced(length: int) -> None:
    reader = FrameReader()

    reader.feed(struct.pack("!I", length)[:3])
    assert reader.next_message() is None
    reader.feed(struct.pack("!I", length)[3:])

    with pytest.raises(
        MalformedDatagramError, match=f"a frame of {length} bytes, more than {FRAME_BYTES_MAX}"
    ):
        reader.next_message()


@pytest.mark.slow
def test_the_longest_message_is_read() -> None:
    message = bytes(FRAME_BYTES_MAX)
    reader = FrameReader()

    reader.feed(length_prefix(message))
    for start in range(0, len(message), 65_536):
        reader.feed(message[start : start + 65_536])

    assert reader.next_message() == message
    assert reader.next_message() is None
