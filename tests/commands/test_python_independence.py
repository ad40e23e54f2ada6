"""
What a server stores or refuses depends neither on the Python version nor on Python's settings.

A newer Python knows Unicode characters that an older one lacks, so an assigned character must be
treated like an unassigned one. The directory ``old_links`` has checksums that every Python must
reproduce.
"""

import decimal
from typing import Any
from zlib import crc32

import pytest
from harness.virtual.request_paths import SimulatedStore
from tests.chain.test_quota_reserve import Store as FullStore

from multipaxos.machines.charter import MULTIPAXOS, Charter, Rules, apply_charter_command
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.entries import ATTACHED
from multipaxos.machines.keyspace.quota import MIB, is_over_quota
from multipaxos.machines.keyspace.recipe_formats import legacy_lock_value
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import MALFORMED
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Failure, digest_after

LETTER, DIGIT, UNASSIGNED = "\xe9", "\u0663", "\U000e0080"


@pytest.mark.parametrize("version, is_treated_equally", [(Dictionary.version, True), (7, False)])
def test_the_quota_reserve_treats_only_ascii_as_letters(
    version: int, is_treated_equally: bool
) -> None:
    """A full store still takes job results. Those of the taskiq queue contain the word "is_err"."""
    store = FullStore(version)
    store.fill(MIB)

    results = [
        store.apply(("SET", "a", f"{character}is_err")) for character in (LETTER, UNASSIGNED)
    ]

    assert (is_over_quota(results[0]) == is_over_quota(results[1])) == is_treated_equally


@pytest.mark.parametrize("version, is_acquired", [(Dictionary.version, False), (7, True)])
def test_the_record_of_a_free_lock_has_only_ascii_digits(version: int, is_acquired: bool) -> None:
    """Any other value means that the lock is held."""
    queue_key = "line"
    waiter_key = "line/x:1"
    lease_ms = "9000"
    lock = "LOCK", "a", queue_key, waiter_key, "mine", lease_ms

    result = Dictionary().of_version(version).apply(Map(a=legacy_lock_value(DIGIT)), lock)[1]

    assert (result is True) == is_acquired


@pytest.mark.parametrize(
    "state, digested",
    [
        (LETTER, r"'\xe9'"),
        # ATTACHED marks a value that expires with a lease key, as in etcd, or that has a version.
        (Map(a=("1", ATTACHED, LETTER)), f"a\x00111({ATTACHED}, '\\xe9')"),
        (Map(a=("1", ATTACHED, (LETTER,))), f"a\x00111({ATTACHED}, ('\\xe9',))"),
    ],
    ids=["register", "lease key", "version stamp"],
)
def test_a_digest_escapes_non_ascii_characters(state: Any, digested: str) -> None:
    """Version 7 did not escape the characters that its Python considered printable."""
    machine_v7 = Register().of_version(7)
    printed = digested.replace(r"\xe9", LETTER)

    assert digest_after(0, state, ("a",), Register()) == crc32(digested.encode())
    assert digest_after(0, state, ("a",), machine_v7) == crc32(printed.encode())


def test_a_membership_error_escapes_non_ascii_characters() -> None:
    """The error is stored in the client's session, which is replicated state."""
    charter = Charter(members=(), rules=Rules(sessions_max=1), since=0)

    add_member = (MULTIPAXOS, "MEMBERS", "ADD", "0", "D", LETTER, "a:1")

    _, result = apply_charter_command(charter, link_number=1, command=add_member)

    assert result == Failure(r"ERR '\xe9' is no address")


@pytest.mark.parametrize("count", [DIGIT, "0" * 700 + "3"], ids=["Arabic", "long"])
def test_an_argument_count_must_be_a_few_ascii_digits(count: str) -> None:
    """Python can be configured to refuse integers of more than 640 digits."""
    assert (
        PipelinedMachine(Dictionary()).refusal(("TRANSACTION", count, "SET", "a", "1")) == MALFORMED
    )


def test_sums_and_timeouts_ignore_the_decimal_context(monkeypatch: pytest.MonkeyPatch) -> None:
    """A program that embeds a server may have changed the context."""
    commands = [
        ("INCRBYFLOAT", "a", "1e99"),
        ("INCRBYFLOAT", "b", "1e-20"),
        ("BLPOP", "l", "1.2345"),
    ]
    usual = Dictionary().apply_all(Map(), commands)
    monkeypatch.setattr(decimal.DefaultContext, "Emax", 9)
    monkeypatch.setitem(decimal.DefaultContext.traps, decimal.Inexact, value=True)

    with decimal.localcontext(prec=2, Emin=-9, traps=[decimal.Inexact]):
        assert Dictionary().apply_all(Map(), commands) == usual


def test_a_script_never_sees_the_error_messages_of_pythons_json_parser() -> None:
    """A script could store a message, and Python 3.13 changed the message for a trailing comma."""
    script = b"return select(2, pcall(cjson.decode, ARGV[1]))"

    (error,) = SimulatedStore().send([(b"EVAL", script, b"0", b"[1,]")])

    assert error == b"Expected value but found T_ARR_END at character 4"
