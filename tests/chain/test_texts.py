"""Tests the lossless encoding of clients' bytes as strings, which states and messages hold."""

import json

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from multipaxos.machines.texts import (
    BASE64_PREFIX,
    as_text,
    as_value,
    byte_length,
    bytes_of,
    escapes,
    from_python_string,
    text_of,
    to_python_strings,
    value_from_bytes,
)
from multipaxos.machines.texts.sizes import json_string_bytes, legacy_value_size

BYTE_FRAGMENTS = st.sampled_from(
    [
        *(b"a", b"\0", b"\xff", b"\x80", b"\xbe", b"\xc3", b"\xf4\x8f", b"\xed\xb2", b"QUJD"),
        *map(str.encode, ("é", "\U0010ffff", "\U0010ff80", "\U0010ff7f", BASE64_PREFIX)),
    ]
)
BYTE_STRINGS = st.one_of(st.binary(), st.lists(BYTE_FRAGMENTS).map(b"".join))


@given(BYTE_STRINGS)
@example("\U0010ff80".encode())
@example(b"\xed\xa0\x80")
def test_any_bytes_round_trip_through_a_string(data: bytes) -> None:
    text = text_of(data)

    assert bytes_of(text) == data
    assert msgspec.json.decode(msgspec.json.encode(text)) == text
    assert json.loads(json.dumps(text)) == text
    assert text.encode().decode() == text


@pytest.mark.no_coverage
@given(BYTE_STRINGS, BYTE_STRINGS)
def test_different_bytes_give_different_strings(first: bytes, second: bytes) -> None:
    assert (text_of(first) == text_of(second)) is (first == second)


@given(st.text())
@pytest.mark.no_coverage
def test_valid_utf_8_is_unchanged(text: str) -> None:
    """The last 128 code points are excluded, because they serve as escapes."""
    plain = "".join(character for character in text if character < "\U0010ff80")

    assert text_of(plain.encode()) == plain


@given(BYTE_STRINGS)
def test_undecodable_bytes_round_trip_as_surrogates(data: bytes) -> None:
    python_string = data.decode(errors="surrogateescape")

    assert from_python_string(python_string) == text_of(data)
    assert to_python_strings([text_of(data), {"k": (text_of(data), 7)}]) == [
        python_string,
        {"k": (python_string, 7)},
    ]


def test_any_other_surrogate_is_an_error() -> None:
    with pytest.raises(UnicodeEncodeError):
        from_python_string("\ud800")


@given(BYTE_STRINGS)
def test_equal_bytes_are_one_value_in_whatever_form_they_came(data: bytes) -> None:
    """CAS and WATCH compare the encoded strings."""
    value = value_from_bytes(data)
    text = text_of(data)

    assert bytes_of(value) == data
    assert as_value(text) == value
    assert as_value(value) is value
    assert as_text(value) == as_text(text) == text
    assert byte_length(value) == byte_length(text) == len(data)
    assert to_python_strings(value) == data.decode(errors="surrogateescape")


@given(BYTE_STRINGS)
def test_a_value_that_fitted_with_escapes_also_fits_as_base64(data: bytes) -> None:
    # Older releases escaped all binary values, and what they accepted must still fit.
    assert legacy_value_size(value_from_bytes(data)) <= json_string_bytes(escapes.text_of(data))


def test_random_bytes_take_a_third_more_than_text() -> None:
    value = value_from_bytes(bytes(range(256)) * 3)

    assert value.isascii()
    assert json_string_bytes(value) == 1024 + json_string_bytes(BASE64_PREFIX)


def test_escapes_are_those_of_the_stored_links() -> None:
    data = b"\xc3\xa9\xc3 \xed\xb2\x80" + "\U0010ff80\U0010ff7f".encode()

    assert escapes.text_of(data) == (
        "é\U0010ffc3 \U0010ffed\U0010ffb2\U0010ff80"
        "\U0010fff4\U0010ff8f\U0010ffbe\U0010ff80\U0010ff7f"
    )


def test_a_stored_string_that_only_looks_like_base64_is_read_as_it_is() -> None:
    """Earlier releases may have stored such a string."""
    assert bytes_of(BASE64_PREFIX + "é?") == (BASE64_PREFIX + "é?").encode()
