"""Any bytes have a text that stands for them, and only them."""

import json

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from multipaxos.machines.texts import as_given, bytes_of, text_from, text_of

PIECES = st.sampled_from(
    [b"a", b"\xff", b"\x80", "é".encode(), "é".encode()[:1], "\U0010ffff".encode(), b"\xf4\x8f"]
)
DATA = st.one_of(st.binary(), st.lists(PIECES).map(b"".join))


@given(DATA)
@example("\U0010ff80".encode())
@example(b"\xed\xa0\x80")
def test_any_bytes_round_trip_through_text(data: bytes) -> None:
    """Nor on any of the ways on which texts travel and are kept."""
    text = text_of(data)

    assert bytes_of(text) == data
    assert msgspec.json.decode(msgspec.json.encode(text)) == text
    assert json.loads(json.dumps(text)) == text
    assert text.encode().decode() == text


@given(DATA, DATA)
def test_different_bytes_give_different_texts(one: bytes, other: bytes) -> None:
    """So whoever compares texts compares what was sent."""
    assert (text_of(one) == text_of(other)) is (one == other)


@given(st.text())
@pytest.mark.uncounted
def test_valid_utf_8_is_unchanged(text: str) -> None:
    """All but the 128 characters that nobody uses."""
    plain = "".join(character for character in text if character < "\U0010ff80")

    assert text_of(plain.encode()) == plain


@given(DATA)
def test_undecodable_bytes_round_trip_as_surrogates(data: bytes) -> None:
    """What cannot be decoded is a lone surrogate, and comes back."""
    given_text = data.decode(errors="surrogateescape")

    assert text_from(given_text) == text_of(data)
    assert as_given([text_of(data), {"k": (text_of(data), 7)}]) == [
        given_text,
        {"k": (given_text, 7)},
    ]


def test_any_other_surrogate_is_an_error() -> None:
    """It stands for no bytes at all."""
    with pytest.raises(UnicodeEncodeError):
        text_from("\ud800")
