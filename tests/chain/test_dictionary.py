"""Tests that the key-value state machine, ``Dictionary``, runs commands as Redis does."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.runtime import generators

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts import bytes_of, text_of, value_from_bytes
from multipaxos.runtime.codec import value_bytes

MACHINE = Dictionary()
NOT_AN_INTEGER = Failure("ERR value is not an integer or out of range")


def make_state(**entries: str) -> "Map[str, str]":
    return Map(entries)


@pytest.mark.parametrize(
    "before, command, after, result",
    [
        ({}, "SET k v", {"k": "v"}, True),
        ({"k": "v"}, "SET k w", {"k": "w"}, True),
        ({}, "SET k v NX", {"k": "v"}, True),
        ({"k": "v"}, "SET k w nx", {"k": "v"}, False),
        ({}, "SET k v XX", {}, False),
        ({"k": "v"}, "SET k w XX", {"k": "w"}, True),
        ({"k": "v"}, "SET k w GET", {"k": "w"}, "v"),
        ({}, "SET k w GET", {"k": "w"}, None),
        ({"k": "v"}, "SET k w GET NX", {"k": "v"}, "v"),
        ({"k": "v"}, "GET k", {"k": "v"}, "v"),
        ({}, "GET k", {}, None),
        ({"k": "v"}, "CAS k v w", {"k": "w"}, True),
        ({"k": "v"}, "CAS k u w", {"k": "v"}, False),
        ({}, "CAS k u w", {}, False),
        ({"a": "1", "b": "2"}, "DEL a b a c", {}, 2),
        ({"a": "1"}, "EXISTS a a b", {"a": "1"}, 2),
        ({}, "INCR n", {"n": "1"}, 1),
        ({"n": "-1"}, "INCR n", {"n": "0"}, 0),
        ({"n": "5"}, "INCRBY n -7", {"n": "-2"}, -2),
        ({"n": "x"}, "INCR n", {"n": "x"}, NOT_AN_INTEGER),
        ({"n": "01"}, "INCR n", {"n": "01"}, NOT_AN_INTEGER),
        ({"n": "-0"}, "INCR n", {"n": "-0"}, NOT_AN_INTEGER),
        ({"n": "-"}, "INCR n", {"n": "-"}, NOT_AN_INTEGER),
        ({"n": "٣"}, "INCR n", {"n": "٣"}, NOT_AN_INTEGER),
        (
            {"n": str(2**63 - 1)},
            "INCR n",
            {"n": str(2**63 - 1)},
            Failure("ERR increment or decrement would overflow"),
        ),
        ({"n": str(-(2**63))}, f"INCRBY n {2**63 - 1}", {"n": "-1"}, -1),
        ({}, "APPEND k ab", {"k": "ab"}, 2),
        ({"k": "a"}, "APPEND k é", {"k": "aé"}, 3),
        ({"b": "0"}, "MSET a 1 b 2 a 3", {"a": "3", "b": "2"}, True),
        ({"a": "1"}, "MGET a b a", {"a": "1"}, ("1", None, "1")),
        ({"b": "1", "ab": "2", "c": "3"}, "KEYS *b", {"b": "1", "ab": "2", "c": "3"}, ("ab", "b")),
        ({"a": "1", "b": "2"}, "DBSIZE", {"a": "1", "b": "2"}, 2),
    ],
)
def test_a_command_changes_and_returns_what_it_does_in_redis(
    before: dict[str, str], command: str, after: dict[str, str], result: Result
) -> None:
    arguments = tuple(command.split())

    assert MACHINE.refusal(arguments) is None
    assert MACHINE.apply(Map(before), arguments) == (Map(after), result)


@pytest.mark.parametrize(
    "command, expected_error",
    [
        ("SING", "ERR unknown command 'SING'"),
        ("SET k", "ERR wrong number of arguments for 'set' command"),
        ("SET k v FOR", "ERR syntax error"),
        ("SET k v NX XX", "ERR syntax error"),
        ("SET k v NX NX", "ERR syntax error"),
        ("GET", "ERR wrong number of arguments for 'get' command"),
        ("GET a b", "ERR wrong number of arguments for 'get' command"),
        ("CAS k v", "ERR wrong number of arguments for 'cas' command"),
        ("DEL", "ERR wrong number of arguments for 'del' command"),
        ("INCRBY k 1.5", NOT_AN_INTEGER.text),
        ("INCRBY k 9223372036854775808", NOT_AN_INTEGER.text),
        ("MSET a 1 b", "ERR wrong number of arguments for 'mset' command"),
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN -1", "ERR invalid cursor"),
        ("SCAN 4294967296", "ERR invalid cursor"),
        ("SCAN 0 COUNT 0", "ERR syntax error"),
        ("SCAN 0 COUNT x", NOT_AN_INTEGER.text),
        ("SCAN 0 MATCH", "ERR syntax error"),
        ("SCAN 0 TYPE", "ERR syntax error"),
        ("SCAN 0 COUNT 5 COUNT 6", "ERR syntax error"),
        ("DBSIZE k", "ERR wrong number of arguments for 'dbsize' command"),
        (f"GET {'k' * 4097}", "ERR a key has at most 4096 characters"),
        (f"MSET a 1 {'k' * 4097} 2", "ERR a key has at most 4096 characters"),
        (f"KEYS {'[' * 1025}", "ERR a pattern has at most 1024 characters"),
        (f"SCAN 0 MATCH {'[' * 1025}", "ERR a pattern has at most 1024 characters"),
    ],
)
def test_a_malformed_command_is_refused(command: str, expected_error: str) -> None:
    assert MACHINE.refusal(tuple(command.split())) == expected_error


def test_string_lengths_and_ranges_count_bytes() -> None:
    half, other_half = map(text_of, (b"\xc3", b"\xa9"))
    state, _ = MACHINE.apply(Map(), ("SET", "k", half))

    state, length = MACHINE.apply(state, ("APPEND", "k", other_half))

    assert (state["k"], length) == ("é", 2)
    assert MACHINE.apply(state, ("GETRANGE", "k", "1", "1"))[1] == value_from_bytes(b"\xa9")
    assert MACHINE.apply(state, ("STRLEN", "k"))[1] == 2
    assert MACHINE.apply(state, ("SETRANGE", "k", "1", half))[0]["k"] == value_from_bytes(
        b"\xc3\xc3"
    )


def test_append_in_version_1_keeps_its_old_behaviour() -> None:
    """Servers of the first release do not join the two halves of a UTF-8 character."""
    halves = text_of(b"\xc3") + text_of(b"\xa9")

    state, _ = MACHINE.of_version(1).apply(Map(k=halves[0]), ("APPEND", "k", halves[1]))

    assert state["k"] == halves


def test_append_refuses_to_exceed_the_size_limit() -> None:
    state: Map[str, str] = Map()
    append = MACHINE.bounded(("APPEND", "k", "x" * 40), 100)
    results = []
    for _ in range(3):
        state, result = MACHINE.apply(state, append)
        results.append(result)

    assert append == ("APPEND", "k", "x" * 40, "100")
    assert MACHINE.refusal(append) is None
    too_large = "ERR the text would be too large: it would have 120 bytes"
    assert results == [40, 80, Failure(f"{too_large}, and limits.value_bytes_max allows 100")]
    assert state == make_state(k="x" * 80)


@pytest.mark.slow
@pytest.mark.no_coverage
@given(
    stored=generators.strings,
    suffix=st.text(alphabet='x"\\\n\x01\x7fé😀'),
    spare_bytes=st.integers(-9, 9),
)
@pytest.mark.parametrize("version", [7, 8])
def test_the_size_limit_counts_bytes(
    version: int, stored: str, suffix: str, spare_bytes: int
) -> None:
    """Up to version 7, the limit counted the bytes of the JSON encoding."""
    # A value with a zero byte, or with one of the last code points, is stored in base64.
    stored = re.sub("[\0\U0010f000-\U0010ffff]", "0", stored)
    size = value_bytes(stored + suffix) if version == 7 else len(bytes_of(stored + suffix))
    append = "APPEND", "k", suffix, str(size + spare_bytes)
    state, result = MACHINE.of_version(version).apply(make_state(k=stored), append)

    assert isinstance(result, Failure) == (spare_bytes < 0)
    assert state == make_state(k=stored if spare_bytes < 0 else stored + suffix)


@pytest.mark.parametrize(
    "command, bounded",
    [
        ("APPEND k v 7", "APPEND k v 7"),
        ("APPEND k v 101", "APPEND k v 100"),
        ("APPEND k v x", "APPEND k v x"),
        ("SET k v", "SET k v"),
    ],
)
def test_a_client_can_only_lower_the_size_limit(command: str, bounded: str) -> None:
    assert MACHINE.bounded(tuple(command.split()), 100) == tuple(bounded.split())


def test_append_without_a_limit_keeps_its_old_behaviour() -> None:
    """Links from before the limit existed must replay to the same state."""
    assert MACHINE.apply(make_state(k="v"), ("APPEND", "k", "w")) == (make_state(k="vw"), 2)
    assert MACHINE.apply(make_state(k="v"), ("APPEND", "k", "w", "x")) == (
        make_state(k="v"),
        NOT_AN_INTEGER,
    )


@pytest.mark.parametrize(
    "pattern, key, matches",
    [
        ("a*", "abc", True),
        ("*", "", True),
        ("**", "x\ny", True),
        ("a*b*c", "axxbyyc", True),
        ("a*b*c", "axxcyyb", False),
        ("*ab*ab", "ab", False),
        ("h?llo", "hello", True),
        ("h?llo", "hllo", False),
        ("h[ae]llo", "hallo", True),
        ("h[^e]llo", "hello", False),
        ("h[a-c]llo", "hbllo", True),
        ("h[c-a]llo", "hbllo", True),
        (r"a\*b", "a*b", True),
        (r"a\*b", "axb", False),
        (r"[\]]", "]", True),
        (r"[\^a]", "^", True),
        ("[!a]", "!", True),
        ("[]", "x", False),
        ("[^]", "x", True),
        ("[", "[", True),
        ("a-]", "a-]", True),
        ("\\", "\\", True),
        ("(?:x)+", "xx", False),
        ("*a" * 12 + "b", "a" * 3000, False),
        ("[" * 1024, "[" * 1024, True),
        ("*" + "[ab]" * 250 + "c*", "a" * 4096, False),
    ],
)
def test_a_pattern_finds_the_keys_that_it_would_find_in_redis(
    pattern: str, key: str, *, matches: bool
) -> None:
    _, found_keys = MACHINE.apply(Map({key: "v"}), ("KEYS", pattern))

    assert found_keys == ((key,) if matches else ())


@pytest.mark.no_coverage
@given(st.text(alphabet=r"ab*?[]^-\!", max_size=8), st.text(alphabet="ab*[]^-\\", max_size=6))
def test_any_string_is_a_valid_pattern(pattern: str, key: str) -> None:
    _, found_keys = MACHINE.apply(Map({key: "v"}), ("KEYS", pattern))

    assert found_keys in ((), (key,))


@pytest.mark.parametrize("count", [1, 10, 1000])
def test_a_scan_finds_every_key_once(count: int) -> None:
    state = Map({f"key{number}": "v" for number in range(500)})
    found_keys: list[Result] = []
    cursor = "0"
    steps = 0
    while True:
        _, result = MACHINE.apply(state, ("SCAN", cursor, "COUNT", str(count)))
        assert isinstance(result, tuple)
        next_cursor, keys = result
        assert isinstance(next_cursor, str)
        assert isinstance(keys, tuple)
        cursor = next_cursor
        steps += 1
        found_keys += keys
        state = state.set(f"new{steps}", "v")
        if cursor == "0":
            break

    original_keys = [key for key in map(str, found_keys) if key.startswith("key")]
    assert sorted(original_keys) == sorted(f"key{number}" for number in range(500))
    assert steps <= 64


def test_a_scan_can_look_for_a_pattern() -> None:
    _, result = MACHINE.apply(make_state(ab="1", b="2"), ("SCAN", "0", "match", "a*"))

    assert result == ("0", ("ab",))


@pytest.mark.parametrize(
    "command, changes",
    [
        (("SET", "a", "2"), (("a", "2"),)),
        (("SET", "a", "1"), ()),
        (("DEL", "a", "b"), (("a", None),)),
        (("MSET", "b", "2", "a", "1", "c", "3"), (("b", "2"), ("c", "3"))),
        (("INCR", "a"), (("a", "2"),)),
    ],
)
def test_a_command_reports_which_keys_it_changed(
    command: Command, changes: tuple[tuple[str, str | None], ...]
) -> None:
    before = make_state(a="1")

    after, _ = MACHINE.apply(before, command)

    assert MACHINE.changes(before, after, command) == changes


def test_no_command_changes_the_state_it_is_given() -> None:
    """Snapshots of different links share their unchanged parts."""
    state = make_state(a="1", b="2")
    for command in (("SET", "a", "x"), ("DEL", "a", "b"), ("MSET", "a", "x"), ("INCR", "a")):
        MACHINE.apply(state, command)

    assert state == make_state(a="1", b="2")


def test_is_read_distinguishes_reads_from_writes() -> None:
    command_table = MACHINE.of_version(5).forms
    reads = {name for name in command_table if MACHINE.is_read((name,))}

    assert reads == {
        *("GET", "EXISTS", "TOUCH", "MGET", "STRLEN", "GETRANGE", "TYPE", "MEMORY"),
        *("KEYS", "SCAN", "RANDOMKEY", "DBSIZE"),
        *("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"),
        *("FINGERPRINT", "GETPREFIX", "GETSTAMP"),  # Our own commands, which Redis lacks.
    }


def test_the_summary_counts_the_keys() -> None:
    assert MACHINE.summary(make_state(a="1")) == "1 key"
    assert MACHINE.summary(MACHINE.initial()) == "0 keys"
