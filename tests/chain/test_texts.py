"""Any bytes have a text that stands for them, and only them."""

import json

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from multipaxos.machines.texts import (
    PACKED,
    as_given,
    as_text,
    as_value,
    bytes_of,
    escapes,
    length_of,
    text_from,
    text_of,
    value_of,
)
from multipaxos.machines.texts.sizes import bytes_in_message, size_of_value

PIECES = st.sampled_from(
    [
        *(b"a", b"\0", b"\xff", b"\x80", b"\xbe", b"\xc3", b"\xf4\x8f", b"\xed\xb2", b"QUJD"),
        *map(str.encode, ("é", "\U0010ffff", "\U0010ff80", "\U0010ff7f", PACKED)),
    ]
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


@pytest.mark.uncounted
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


@given(DATA)
def test_equal_bytes_are_one_value_in_whatever_form_they_came(data: bytes) -> None:
    """CAS and WATCH compare texts."""
    value, text = value_of(data), text_of(data)

    assert bytes_of(value) == data
    assert as_value(text) == value
    assert as_value(value) is value
    assert as_text(value) == as_text(text) == text
    assert length_of(value) == length_of(text) == len(data)
    assert as_given(value) == data.decode(errors="surrogateescape")


@given(DATA)
def test_a_value_that_fitted_escaped_fits_packed(data: bytes) -> None:
    """Base64 is longer than a text with few escapes, but does not count."""
    assert size_of_value(value_of(data)) <= bytes_in_message(escapes.text_of(data))


def test_random_bytes_take_a_third_more_than_text() -> None:
    """In a message, and in memory, where a text that is ASCII takes one byte a character."""
    value = value_of(bytes(range(256)) * 3)

    assert value.isascii()
    assert bytes_in_message(value) == 1024 + bytes_in_message(PACKED)


def test_escapes_are_those_of_the_stored_links() -> None:
    """A broken sequence is escaped byte by byte, and so is a character that is an escape."""
    data = b"\xc3\xa9\xc3 \xed\xb2\x80" + "\U0010ff80\U0010ff7f".encode()

    assert escapes.text_of(data) == (
        "é\U0010ffc3 \U0010ffed\U0010ffb2\U0010ff80"
        "\U0010fff4\U0010ff8f\U0010ffbe\U0010ff80\U0010ff7f"
    )


def test_a_stored_text_that_only_looks_packed_is_read_as_it_is() -> None:
    """Earlier releases stored it."""
    assert bytes_of(PACKED + "é?") == (PACKED + "é?").encode()
