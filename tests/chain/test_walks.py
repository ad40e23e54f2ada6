"""Reads in steps: they find what the same commands find in one go."""

from collections.abc import Generator
from typing import TypeVar

import pytest
from immutables import Map

from multipaxos.machines import pipelines
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.execution.walks import TOO_INTRICATE, walk
from multipaxos.machines.keyspace.steps import KEYS_TOGETHER, ScanOrder, in_order
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.texts.sizes import TOO_LONG

T = TypeVar("T")

DICTIONARY = Pipelined(Dictionary())
KEYS = [f"key {number} é" for number in range(3 * KEYS_TOGETHER)]
NOW = 10
STATE = Map({key: ("text", NOW + place % 3 - 1) for place, key in enumerate(KEYS)} | {"a": "stays"})
"""Of the keys that end, one in three is over, and one in three ends right now."""


def done(steps: Generator[None, None, T]) -> tuple[T, int]:
    """Return what *steps* lead to, and how many they are."""
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result, count
        count += 1


def read(command: Command, order: ScanOrder | None = None) -> Result:
    """Read by steps, of which there are several."""
    order = order or ScanOrder(STATE)
    result, count = done(walk(Dictionary().at(NOW), STATE, command, {0: order}))
    assert count > 1
    return result


@pytest.mark.uncounted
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
        pipelines.pack([("KEYS", "a"), ("GET", "a"), ("DBSIZE",)], reads=True),
    ],
    ids=str,
)
def test_a_stepwise_read_equals_a_read_at_once(command: Command) -> None:
    """Cursors, order, and keys whose time is over included."""
    assert read(command) == DICTIONARY.at(NOW).apply(STATE, command)[1]


def test_the_results_of_many_stepwise_reads_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A transaction may ask for all keys thousands of times."""
    monkeypatch.setattr("multipaxos.machines.execution.walks.REPLY_CHARACTERS_MAX", 1000)

    assert read(pipelines.pack([("KEYS", "*")] * 1000, reads=True)) == TOO_LONG


def test_a_scan_finds_every_key_that_existed_throughout() -> None:
    """Keys come and go between its parts, and the order is made while that happens."""
    first, *others = KEYS[:10]
    order = ScanOrder(STATE.delete(first))
    making = order.complete()
    next(making)
    order.add([first, "new", *others])
    order.add([first, "new"])

    found: list[object] = []
    cursor = "0"
    while not found or cursor != "0":
        result = read(("SCAN", cursor, "COUNT", "100"), order)
        assert isinstance(result, tuple)
        assert isinstance(result[0], str)
        assert isinstance(result[1], tuple)
        cursor = result[0]
        found += result[1]

    assert sorted(map(str, found)) == list(
        DICTIONARY.at(NOW).apply(STATE, ("KEYS", "*"))[1]  # type: ignore[arg-type]
    )


def test_a_scan_order_is_rebuilt_when_the_state_outgrows_it() -> None:
    """It is not kept up for ever: what came and went would stay in it."""
    order = ScanOrder(Map())
    order.add(KEYS[:KEYS_TOGETHER])
    assert not order.is_outgrown

    order.add(KEYS)

    assert order.is_outgrown


def test_an_invalid_stepwise_read_returns_an_error() -> None:
    """As it is in one go: a chain may keep an older version of the dictionary."""
    steps = walk(FirstDictionary(), Map(), ("RANDOMKEY",), {})

    assert "unknown command" in str(done(steps)[0])


def test_many_texts_are_sorted_in_steps() -> None:
    """Each step has a few thousand, however many there are."""
    texts = [str(number * 7919 % 20_011) for number in range(20_000)]

    ordered, steps = done(in_order([*texts, "", "x", "x"]))

    assert ordered == sorted([*texts, "", "x", "x"])
    assert steps > 10


def test_a_pattern_that_takes_long_to_compile_is_refused() -> None:
    """That cannot be done in steps."""
    steps = walk(Dictionary(), Map(), ("KEYS", "[a-\uffff]" * 200), {})

    assert done(steps)[0] == TOO_INTRICATE
