"""Tests Redis's expiry commands, which here use a replicated clock in microseconds."""

from typing import Any

import pytest

from multipaxos.machines import find_machine
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.entries import ATTACHED
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Failure, Result, apply_safely

SECOND = 1_000_000
NOW = 100 * SECOND
# The Lua scripts of redis-py's lock.
RELEASE_SHA = "c3f8721cbb97f72bc19e972846bd7aaf91901658"
EXTEND_SHA = "f335028e570b0f7f958d558097d9857b8dd9b09b"
REACQUIRE_SHA = "86adac77e1e4eac7090cbbe12386ad98a2b4124c"


def with_ttl(value: str, seconds: float) -> tuple[str, int]:
    """Return the stored entry for a *value* that expires in *seconds*."""
    return value, NOW + int(seconds * SECOND)


NO_TTL = {"k": "v"}
EXPIRING = {"k": with_ttl("v", 10)}
EXPIRED = {"k": with_ttl("v", 0)}
LEASE_KEY = {"a": with_ttl("x", 5)}
ATTACHED_KEY = {"k": ("v", ATTACHED, "a")}


@pytest.mark.parametrize(
    "before, command, after, result",
    [
        (EXPIRING | LEASE_KEY, "TIE k a v", ATTACHED_KEY | LEASE_KEY, 1),
        (EXPIRING | LEASE_KEY, "TIE k a w", EXPIRING | LEASE_KEY, 0),
        (EXPIRED | LEASE_KEY, "TIE k a v", EXPIRED | LEASE_KEY, 0),
        (EXPIRING, "TIE k a v", EXPIRING, 0),
        (EXPIRING, "TIE k k v", EXPIRING, 0),
        (ATTACHED_KEY | LEASE_KEY, "TIE a k x", ATTACHED_KEY | LEASE_KEY, 0),
        (ATTACHED_KEY | LEASE_KEY, "PEXPIRE k 1000 GT", ATTACHED_KEY | LEASE_KEY, 0),
        (ATTACHED_KEY | LEASE_KEY, "PEXPIRE k 10000", EXPIRING | LEASE_KEY, 1),
        (ATTACHED_KEY | LEASE_KEY, "TTL k", ATTACHED_KEY | LEASE_KEY, -1),
        (ATTACHED_KEY | LEASE_KEY, "EXPIRED k", ATTACHED_KEY | LEASE_KEY, 0),
        (ATTACHED_KEY, "EXPIRED k", {}, 1),
        ({}, "SET k v EX 10", EXPIRING, True),
        ({}, "SET k v PX 10000", EXPIRING, True),
        (EXPIRING, "SET k w", {"k": "w"}, True),
        (EXPIRING, "SET k w KEEPTTL", {"k": with_ttl("w", 10)}, True),
        (NO_TTL, "SET k w KEEPTTL", {"k": "w"}, True),
        (EXPIRED, "SET k w KEEPTTL", {"k": "w"}, True),
        (EXPIRING, "SET k w NX EX 5", EXPIRING, False),
        (EXPIRED, "SET k w NX EX 5", {"k": with_ttl("w", 5)}, True),
        (EXPIRED, "SET k w XX", EXPIRED, False),
        (EXPIRING, "SET k w XX GET EX 5", {"k": with_ttl("w", 5)}, "v"),
        ({}, "SETEX k 10 v", EXPIRING, True),
        ({}, "PSETEX k 10000 v", EXPIRING, True),
        (EXPIRING, "GET k", EXPIRING, "v"),
        (EXPIRED, "GET k", EXPIRED, None),
        (EXPIRING, "GETEX k", EXPIRING, "v"),
        (EXPIRING, "GETEX k PERSIST", NO_TTL, "v"),
        (NO_TTL, "GETEX k EX 10", EXPIRING, "v"),
        (EXPIRED, "GETEX k EX 10", EXPIRED, None),
        (NO_TTL, "EXPIRE k 10", EXPIRING, 1),
        ({}, "EXPIRE k 10", {}, 0),
        (EXPIRED, "EXPIRE k 10", EXPIRED, 0),
        (NO_TTL, "EXPIRE k 0", {}, 1),
        (NO_TTL, "PEXPIRE k -1", {}, 1),
        (EXPIRING, "EXPIRE k 5 NX", EXPIRING, 0),
        (NO_TTL, "EXPIRE k 10 NX", EXPIRING, 1),
        (NO_TTL, "EXPIRE k 10 XX", NO_TTL, 0),
        (EXPIRING, "EXPIRE k 5 GT", EXPIRING, 0),
        (EXPIRING, "EXPIRE k 20 XX GT", {"k": with_ttl("v", 20)}, 1),
        (NO_TTL, "EXPIRE k 20 GT", NO_TTL, 0),
        (EXPIRING, "EXPIRE k 20 LT", EXPIRING, 0),
        (NO_TTL, "EXPIRE k 10 LT", EXPIRING, 1),
        (EXPIRING, "PERSIST k", NO_TTL, 1),
        (NO_TTL, "PERSIST k", NO_TTL, 0),
        (EXPIRING, "TTL k", EXPIRING, 10),
        (EXPIRING, "PTTL k", EXPIRING, 10_000),
        (NO_TTL, "TTL k", NO_TTL, -1),
        (EXPIRED, "PTTL k", EXPIRED, -2),
        # The extra argument is the current Unix time in milliseconds.
        (EXPIRING, "EXPIRETIME k 5000", EXPIRING, 15),
        (EXPIRING, "PEXPIRETIME k 5000", EXPIRING, 15_000),
        (EXPIRED, "EXPIRED k k x", {}, 1),
        (EXPIRING, "EXPIRED k", EXPIRING, 0),
        # Commands that are not about expiry:
        ({"k": with_ttl("1", 10)}, "INCR k", {"k": with_ttl("2", 10)}, 2),
        ({"k": with_ttl("1", 0)}, "INCR k", {"k": "1"}, 1),
        ({"k": with_ttl("x", 10)}, "INCR k", {"k": with_ttl("x", 10)}, "ERR"),
        (EXPIRING, "APPEND k w", {"k": with_ttl("vw", 10)}, 2),
        (EXPIRING, "CAS k v w", {"k": "w"}, True),
        (EXPIRING, "CAS k x w", EXPIRING, False),
        (EXPIRING, "SETNX k w", EXPIRING, 0),
        (EXPIRED, "SETNX k w", {"k": "w"}, 1),
        (EXPIRING, "GETSET k w", {"k": "w"}, "v"),
        (EXPIRING, "GETSET k v", NO_TTL, "v"),
        (EXPIRING, "GETDEL k", {}, "v"),
        (EXPIRED, "GETDEL k", {}, None),
        (EXPIRING, "DEL k", {}, 1),
        (EXPIRED, "DEL k", {}, 0),
        (EXPIRING, "RENAME k n", {"n": with_ttl("v", 10)}, True),
        ({"k": "v", "n": with_ttl("x", 10)}, "RENAME k n", {"n": "v"}, True),
        (EXPIRED, "EXISTS k", EXPIRED, 0),
        (EXPIRING, "MGET k k", EXPIRING, ("v", "v")),
        ({**EXPIRED, "n": "1"}, "KEYS *", {**EXPIRED, "n": "1"}, ("n",)),
        ({**EXPIRED, "n": "1"}, "SCAN 0", {**EXPIRED, "n": "1"}, ("0", ("n",))),
        (EXPIRED, "RANDOMKEY", EXPIRED, None),
        # redis-py's lock:
        (EXPIRING, f"EVALSHA {RELEASE_SHA} 1 k v", {}, 1),
        (EXPIRING, f"EVALSHA {RELEASE_SHA} 1 k w", EXPIRING, 0),
        (EXPIRED, f"EVALSHA {RELEASE_SHA} 1 k v", EXPIRED, 0),
        (EXPIRING, f"EVALSHA {EXTEND_SHA} 1 k v 5000 0", {"k": with_ttl("v", 15)}, 1),
        (EXPIRING, f"EVALSHA {EXTEND_SHA} 1 k v 5000 1", {"k": with_ttl("v", 5)}, 1),
        (NO_TTL, f"EVALSHA {EXTEND_SHA} 1 k v 5000 1", NO_TTL, 0),
        (EXPIRING, f"EVALSHA {REACQUIRE_SHA} 1 k v 20000", {"k": with_ttl("v", 20)}, 1),
        (EXPIRING, f"EVALSHA {REACQUIRE_SHA} 1 k v 0", EXPIRING, 1),
    ],
)
def test_a_command_does_what_redis_does(
    before: dict[str, Any], command: str, after: dict[str, Any], result: object
) -> None:
    """An expired key counts as missing, even before a link deletes it."""
    machine = Dictionary().at(NOW)

    actual_state, actual_result = apply_safely(machine, Map(before), tuple(command.split()))

    assert actual_state == Map(after)
    assert actual_result == result or (result == "ERR" and isinstance(actual_result, Failure))


@pytest.mark.parametrize(
    "command, expected_error",
    [
        ("SET k v EX 0", "ERR invalid expire time in 'set' command"),
        ("SET k v EX x", "ERR value is not an integer or out of range"),
        ("SET k v EX", "ERR syntax error"),
        ("SET k v EX 1 PX 1", "ERR syntax error"),
        ("SET k v EX 1 KEEPTTL", "ERR syntax error"),
        ("SET k v PERSIST", "ERR syntax error"),
        ("GETEX k KEEPTTL", "ERR syntax error"),
        ("SETEX k -1 v", "ERR invalid expire time in 'setex' command"),
        ("EXPIRE k 9223372036854775807", "ERR invalid expire time in 'expire' command"),
        ("EXPIRE k 1 ZZ", "ERR Unsupported option ZZ"),
        (
            "EXPIRE k 1 NX GT",
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ),
        ("EXPIRE k 1 GT LT", "ERR GT and LT options at the same time are not compatible"),
        (
            "EXPIREAT k 1",
            "ERR the time of day is missing, which only a server that is asked can add",
        ),
        ("EVALSHA 0123 1 k v", "NOSCRIPT No matching script. Please use EVAL."),
        (f"EVALSHA {RELEASE_SHA} 2 k v", "ERR syntax error"),
        (f"EVALSHA {EXTEND_SHA} 1 k v x 0", "ERR syntax error"),
        (f"EVALSHA {EXTEND_SHA} 1 k v 9223372036854775807 0", "ERR syntax error"),
    ],
)
def test_invalid_arguments_get_the_errors_of_redis(command: str, expected_error: str) -> None:
    assert Dictionary().refusal(tuple(command.split())) == expected_error


def run(*commands: str, before: dict[str, Any] | None = None) -> list[Result]:
    """Return the results of *commands*. The wall clock advances by 7 ms for each command."""
    machine = Dictionary().at(NOW)
    state = Map(before or {})
    results = []
    for number, command in enumerate(commands):
        timestamped = machine.dated(tuple(command.split()), 5000 + 7 * number)
        state, result = apply_safely(machine, state, timestamped)
        results.append(result)
    return results


@pytest.mark.parametrize(
    "command", ["PEXPIREAT k 15000", "EXPIREAT k 15", "SET k 1 EXAT 15", "GETEX k pxat 15000"]
)
@pytest.mark.parametrize(
    "ttl_preserving_command", ["GET k", "INCR k", "SET k 2 KEEPTTL", "RENAME k k"]
)
def test_pexpiretime_returns_the_time_that_was_set(
    command: str, ttl_preserving_command: str
) -> None:
    results = run(
        "SET k 1", command, ttl_preserving_command, "PEXPIRETIME k", "EXPIRETIME k", "PTTL k"
    )

    assert results[3:] == [15000, 15, 9993]


def test_a_new_duration_replaces_an_absolute_time() -> None:
    commands = ("SET k 1 PXAT 15000", "SET k 2 NX PXAT 1", "PEXPIRETIME k")

    assert run(*commands, "PEXPIRE k 100", "PEXPIRETIME k")[1:] == [False, 15000, 1, 5128]


@pytest.mark.parametrize(
    "command, result",
    [
        ("SET k w EXAT 1", True),
        ("SET k w PXAT 5000", True),
        ("SET k w GET PXAT 1", "v"),
        ("GETEX k EXAT 1", "v"),
        ("EXPIREAT k 0", 1),
        ("PEXPIREAT k -5", 1),
    ],
)
def test_an_expiry_in_the_past_leaves_no_key(command: str, result: Result) -> None:
    assert run(command, "GET k", "DBSIZE", before=NO_TTL) == [result, None, 0]


@pytest.mark.parametrize("command", ["SET k v EXAT 0", "SET k v PXAT -1", "GETEX k EXAT 0"])
def test_an_absolute_time_must_be_positive(command: str) -> None:
    name = command.split(maxsplit=1)[0].lower()

    assert run(command) == [Failure(f"ERR invalid expire time in '{name}' command")]


@pytest.mark.parametrize("kind", ["dictionary", "register"])
@pytest.mark.parametrize(
    "command", ["SET k v EXAT 9 NOW 5000", "EXPIREAT k 9 NOW 5000", "FINGERPRINT k"]
)
def test_version_2_refuses_what_version_3_added(kind: str, command: str) -> None:
    """Servers of the second release refuse it too, so a mixed cluster agrees."""
    machine = find_machine(kind)
    arguments = tuple(command.split())

    assert machine.refusal(arguments) is None
    assert machine.of_version(2).refusal(arguments) is not None


def test_watchers_get_values_without_their_expiry_times() -> None:
    machine = Dictionary().at(NOW)
    for before, command, changes in (
        ({}, "SET k v EX 10", (("k", "v"),)),
        (EXPIRING, "EXPIRE k 20", ()),
        (EXPIRED, "EXPIRED k", (("k", None),)),
    ):
        arguments = tuple(command.split())
        after, _ = machine.apply(Map(before), arguments)
        assert machine.changes(Map(before), after, arguments) == changes


def test_the_value_without_a_key_can_expire() -> None:
    machine = find_machine("register").at(NOW)

    state, _ = machine.apply("hello", ("EXPIRE", "", "10"))

    assert machine.apply(state, ("GET",))[1] == "hello"
    assert Register().at(NOW + 10 * SECOND).apply(state, ("GET",))[1] is None
    assert list(machine.ends(state)) == [(NOW + 10 * SECOND, "")]


def test_a_machine_that_keeps_no_time_ignores_it() -> None:
    machine = find_machine("dictionary").of_version(1)

    assert machine.at(5) is machine
    assert not machine.ends(Map({"a": "1"}))
    assert machine.dated(("GET", "a"), 5) == ("GET", "a")


def test_the_register_applies_expiry_and_size_limits_like_the_dictionary() -> None:
    machine = Register()

    assert machine.dated(("EXPIREAT", "k", "15"), 5000) == ("EXPIREAT", "k", "15", "NOW", "5000")
    assert machine.bounded(("APPEND", "k", "v"), 9) == ("APPEND", "k", "v", "9")


def test_memory_is_counted_in_bytes() -> None:
    machine = Dictionary()

    assert machine.apply(Map({"k": "é"}), ("MEMORY", "USAGE", "k"))[1] == 3
    assert machine.apply(Map(), ("MEMORY", "USAGE", "k"))[1] is None
    assert machine.refusal(("MEMORY", "DOCTOR", "k")) == "ERR unknown subcommand 'DOCTOR'."


def test_flushdb_revokes_held_locks_and_deletes_all_other_keys() -> None:
    """Revoking renames "hold", the acquisition's id, to "lost", and keeps the expiry time."""
    held_lock = '{"holder": "ann", "hold": "5f"}'
    revoked_lock = '{"holder": "ann", "lost": "5f"}'
    state = Map(
        {
            **LEASE_KEY,
            "lock": with_ttl(held_lock, 10),
            "tied": (held_lock, ATTACHED, "a"),
            "shared": "its record",
            "shared#readers/1": with_ttl(held_lock, 10),  # A read lock on "shared".
            "expired": with_ttl(held_lock, 0),
            "orphan": (held_lock, ATTACHED, "gone"),
            "endless": held_lock,
            "cached": with_ttl('{"holder": "ann", "hold": "5f", "more": 1}', 10),
        }
    )

    after, _ = apply_safely(Dictionary().at(NOW), state, ("FLUSHDB",))

    assert dict(after) == {
        "lock": with_ttl(revoked_lock, 10),
        "tied": with_ttl(revoked_lock, 5),
        "shared": "its record",
        "shared#readers/1": with_ttl(revoked_lock, 10),
    }
    assert not apply_safely(Dictionary().of_version(2).at(NOW), state, ("FLUSHDB",))[0]


def test_two_absolute_times_are_compared_as_they_were_given() -> None:
    """Equal Unix times must compare as equal, even if the replicated clock has fallen behind."""
    state, _ = Dictionary().apply(Map(), ("SET", "k", "v", "PXAT", "9000", "NOW", "1000"))
    earlier = ("PEXPIREAT", "k", "9000", "LT", "NOW", "2000")

    assert Dictionary().apply(state, earlier)[1] == 0
    assert Dictionary().of_version(3).apply(state, earlier)[1] == 1
