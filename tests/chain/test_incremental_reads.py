"""Tests that reads of all keys, such as KEYS, give the same results if they run in small steps."""

from collections.abc import Generator
from typing import TypeVar

import pytest
from tests.chain.support import ManualReplica

from multipaxos.machines import pipelines
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.execution.incremental_reads import (
    PATTERN_TOO_COMPLEX,
    Indexes,
    read_incrementally,
)
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace import search
from multipaxos.machines.keyspace.incremental_scan import (
    KEYS_PER_STEP,
    ScanIndex,
    sort_incrementally,
)
from multipaxos.machines.keyspace.key_order import KeyOrder
from multipaxos.machines.keyspace.recipe_formats import RESERVATION_SUFFIX
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.texts.sizes import REPLY_TOO_LONG

T = TypeVar("T")

DICTIONARY = PipelinedMachine(Dictionary())
KEYS = [f"key {number} é" for number in range(3 * KEYS_PER_STEP)]
NOW = 10
STATE = Map({key: ("text", NOW + index % 3 - 1) for index, key in enumerate(KEYS)} | {"a": "stays"})
"""Of the keys with an expiry time, a third have expired, and a third expire right now."""


def run_to_completion(steps: Generator[None, None, T]) -> tuple[T, int]:
    """Return the generator's result and its number of steps."""
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result, count
        count += 1


def read(command: Command, scan_index: ScanIndex | None = None) -> Result:
    """Run *command* incrementally, and check that it takes several steps."""
    indexes = Indexes(for_scans={0: scan_index or ScanIndex(STATE)})
    result, count = run_to_completion(
        read_incrementally(Dictionary().at(NOW), STATE, command, indexes)
    )
    assert count > 1
    return result


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "command",
    [
        ("KEYS", "*"),
        ("KEYS", "key 1*"),
        ("KEYS", "nothing"),
        ("GETPREFIX", "key 1"),
        ("GETPREFIX", "*"),
        ("RANDOMKEY", "12345"),
        ("RANDOMKEY", "1"),
        ("SCAN", "0", "COUNT", "10000"),
        ("SCAN", "0", "COUNT", "1000", "MATCH", "*7 é"),
        ("SCAN", "4000000000", "COUNT", "50"),
        pipelines.pack_pipeline([("KEYS", "a"), ("GET", "a"), ("DBSIZE",)], reads=True),
    ],
    ids=str,
)
def test_an_incremental_read_equals_a_read_at_once(command: Command) -> None:
    assert read(command) == DICTIONARY.at(NOW).apply(STATE, command)[1]


def test_the_results_of_many_incremental_reads_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A transaction may ask for all keys thousands of times."""
    monkeypatch.setattr(
        "multipaxos.machines.execution.incremental_reads.REPLY_CHARACTERS_MAX", 1000
    )

    assert read(pipelines.pack_pipeline([("KEYS", "*")] * 1000, reads=True)) == REPLY_TOO_LONG


def test_a_scan_finds_every_key_that_existed_throughout() -> None:
    """Keys are added while the index is being built."""
    first, *others = KEYS[:10]
    scan_index = ScanIndex(STATE.delete(first))
    build_steps = scan_index.build()
    next(build_steps)
    scan_index.add([first, "new", *others])
    scan_index.add([first, "new"])

    found_keys: list[object] = []
    cursor = "0"
    while not found_keys or cursor != "0":
        result = read(("SCAN", cursor, "COUNT", "100"), scan_index)
        assert isinstance(result, tuple)
        assert isinstance(result[0], str)
        assert isinstance(result[1], tuple)
        cursor = result[0]
        found_keys += result[1]

    assert sorted(map(str, found_keys)) == list(
        DICTIONARY.at(NOW).apply(STATE, ("KEYS", "*"))[1]  # type: ignore[arg-type]
    )


def test_a_scan_index_is_rebuilt_when_the_state_outgrows_it() -> None:
    """Otherwise deleted keys would stay in the index for ever."""
    scan_index = ScanIndex(Map())
    scan_index.add(KEYS[:KEYS_PER_STEP])
    assert not scan_index.needs_rebuild

    scan_index.add(KEYS)

    assert scan_index.needs_rebuild


def test_an_invalid_incremental_read_returns_an_error() -> None:
    steps = read_incrementally(FirstDictionary(), Map(), ("RANDOMKEY",), Indexes())

    assert "unknown command" in str(run_to_completion(steps)[0])


def test_many_strings_are_sorted_in_steps() -> None:
    strings = [str(number * 7919 % 20_011) for number in range(20_000)]

    ordered, steps = run_to_completion(sort_incrementally([*strings, "", "x", "x"]))

    assert ordered == sorted([*strings, "", "x", "x"])
    assert steps > 10


def test_a_pattern_that_takes_long_to_compile_is_refused() -> None:
    """Compiling a pattern cannot be split into steps."""
    steps = read_incrementally(Dictionary(), Map(), ("KEYS", "[a-\uffff]" * 200), Indexes())

    assert run_to_completion(steps)[0] == PATTERN_TOO_COMPLEX


@pytest.mark.parametrize("count", [1, 30, 5000])
@pytest.mark.parametrize("reverse", [False, True])
def test_a_page_without_an_index_has_the_first_keys(monkeypatch, count, reverse):
    monkeypatch.setattr(search, "KEYS_SORTED_PER_STEP", 50)
    live_keys = sorted(KEYS[2::3], reverse=reverse)
    options = ("AFTER", live_keys[9], *["REV"] * reverse)

    assert read(("KEYPAGE", "key *", str(count), *options)) == tuple(live_keys[10:][:count])


@pytest.mark.parametrize(
    "command",
    [
        ("COUNTPREFIX", "key 1"),
        ("COUNTPREFIX", ""),
        ("KEYPAGE", "key *7 é", "5", "AFTER", "key 2"),
        ("KEYPAGE", "key*", "5", "REV", "WITHVALUES"),
        ("KEYPAGE", "key 299*", "50"),
        ("KEYS", "key 29*"),
    ],
    ids=" ".join,
)
def test_an_index_changes_no_result(command: Command) -> None:
    reservation = f"key 1{RESERVATION_SUFFIX}"
    state = STATE.set(reservation, "1")
    order = KeyOrder()
    for key in (*state, "key 1 that was deleted"):
        order.update(key, is_stored=True)
    order.update("key 1 that was deleted", is_stored=False)
    indexes = Indexes(for_listings={0: order.frozen(maybe_expired=[*state, "key 1 gone"])})

    result, _ = run_to_completion(read_incrementally(Dictionary().at(NOW), state, command, indexes))

    assert result == DICTIONARY.at(NOW).apply(state, command)[1]


def test_a_server_without_the_expiry_strategy_does_not_know_what_has_expired() -> None:
    """A count must then visit its keys."""
    assert ManualReplica().replica.keys_to_remove(1000) is None
