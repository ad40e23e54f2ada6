"""Size limits and encodings for large elements of Redis collections, and for long replies."""

import pytest
from tests.commands.command_lines import replies_to

from multipaxos.machines.chunking import CHUNK_ITEMS, sorted_in_chunks
from multipaxos.machines.collections import data_types
from multipaxos.machines.commands import hashes
from multipaxos.machines.texts import bytes_of, is_base64
from multipaxos.machines.texts.sizes import LEGACY_JSON_BYTES_MAX, REPLY_TOO_LONG, compact_value_of


def test_a_member_has_a_lower_limit_than_a_value() -> None:
    """Set members are also stored in the branch nodes of a collection's tree."""
    large = b"x" * (data_types.ELEMENT_BYTES_MAX + 1)

    pushed, added = replies_to((b"RPUSH", b"list", large), (b"SADD", b"set", large))

    assert (pushed, added) == (1, data_types.ELEMENT_SIZE_ERROR)


def test_an_element_must_fit_a_message_with_its_escapes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A control character takes six bytes in JSON."""
    monkeypatch.setattr(data_types, "ELEMENT_BYTES_MAX", 10)
    monkeypatch.setattr(data_types, "LARGE_ELEMENT_JSON_BYTES_MAX", 100)

    replies = replies_to(*((b"RPUSH", b"list", byte * 50) for byte in (b"x", b"\x1f")))

    assert replies == [1, data_types.LARGE_ELEMENT_SIZE_ERROR]


def test_a_scan_of_long_members_returns_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data_types, "SCAN_CHARACTERS_MAX", 150)
    members = (letter.encode() * 100 for letter in "abcd")

    _, (cursor, scanned) = replies_to((b"SADD", b"set", *members), "SSCAN set 0")

    assert (int(cursor) > 0, len(scanned)) == (True, 1)


def test_a_reply_of_too_many_values_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client can name one large field again and again."""
    monkeypatch.setattr(hashes, "REPLY_CHARACTERS_MAX", 10)

    _, two, three = replies_to("HSET h f 12345; HMGET h f f; HMGET h f f f")

    assert (len(two), three) == (2, REPLY_TOO_LONG.text)


def test_sorted_in_chunks_equals_sorted() -> None:
    strings = [str(number * 7919 % 100_003) for number in range(4 * CHUNK_ITEMS + 9)]

    assert sorted_in_chunks(strings) == sorted(strings)


def test_a_long_string_is_base64_encoded_only_if_it_needs_many_escapes() -> None:
    """JSON escapes would make the string up to six times as long."""
    # Older releases limited a stored string to this size.
    plain, escaped = (byte * (LEGACY_JSON_BYTES_MAX // 5) for byte in (b"x", b"\x1f"))

    values = [*map(compact_value_of, (plain, escaped))]

    assert [*map(is_base64, values)] == [False, True]
    are_same = [*map(bytes_of, values)] == [plain, escaped]
    assert are_same
