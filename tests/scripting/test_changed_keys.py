"""
Tests the check whether concurrent writes have invalidated what a slow Lua script read.

``changed_keys`` compares two versions, and skips the subtrees that they share.
"""

from importlib import import_module
from importlib.util import find_spec
from random import Random

import pytest

from multipaxos.machines import trie_map
from multipaxos.machines.changed_keys import changed_keys, unshared_items
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import append_database
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.maps import Map
from multipaxos.machines.script_keyspace import ScriptKeyspace

MAPS = {"chosen": Map, "stand-in": trie_map.Map}
if find_spec("immutables"):  # From Python 3.14 on, it is not installed.
    MAPS["pure"] = import_module("immutables.map").Map


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 1, 16, 17, 500, 5000])
@pytest.mark.parametrize("kind", MAPS.values(), ids=MAPS)
def test_exactly_the_changed_keys_are_found(size: int, kind: type) -> None:
    """The values look like keys on purpose, and the sizes vary the shape of the trie."""
    rng = Random(size)
    names = [str(number) for number in range(2 * size + 9)]
    old = new = kind({name: rng.choice(names) for name in names[:size]})
    for _ in range(60):
        key = rng.choice(names)
        is_deleted = key in new and rng.random() < 0.7
        new = new.delete(key) if is_deleted else new.set(key, (rng.choice(names), 7))

        assert changed_keys(old, new) == {name for name in names if old.get(name) != new.get(name)}


@pytest.mark.parametrize("kind", MAPS.values(), ids=MAPS)
def test_few_keys_are_visited(kind: type) -> None:
    """A write to a user-defined state machine would otherwise cost as much as its whole state."""
    old = kind({str(number): number for number in range(5000)})

    visited = unshared_items(old, old.set("7", 0))

    assert "7" in visited
    assert len(visited) < 300
    assert {*map(type, visited)} == {str, int}


def test_the_keys_are_found_in_a_map_of_an_unknown_layout() -> None:
    assert changed_keys({"a": "x", "b": "x"}, {"b": "x", "c": "x"}) == {"a", "c"}


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize(
    "command, change, seconds, is_same",
    [
        ("MGET a b c", "SET other x", 4, True),
        ("MGET a b c", "SET b y", 0, False),
        ("MGET a b c", "SET c x", 0, False),
        ("MGET a b c", "DEL b", 0, False),
        ("MGET a b c", "FLUSHDB", 0, False),
        ("MGET a b c", "GET a", 5, False),
        ("MGET b c", "GET a", 5, True),
        ("SET c x", "SET c y", 0, False),
        ("TTL a", "GET a", 0, True),
        ("TTL a", "GET a", 1, False),
        ("KEYS a*", "GET a", 0, True),
        ("KEYS a*", "SET other x", 0, False),
        ("XPENDING s g - + 9", "GET a", 1, False),
        ("XAUTOCLAIM s g bob 1000 0", "GET a", 1, False),
    ],
)
def test_a_script_is_invalidated_only_by_changes_to_what_it_used(
    command: str, change: str, seconds: int, database: int, *, is_same: bool
) -> None:
    machine = Dictionary()  # The state machine that executes Redis commands.
    stream = "XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g ann STREAMS s >"
    lines = "SET a x EX 5", "SET b x", *stream, command, change
    *writes, script_command, concurrent_command = (
        append_database(tuple(line.split()), database) for line in lines
    )
    state, _ = machine.apply_all(machine.initial(), writes)
    keyspace = ScriptKeyspace(machine, measure_state(state))
    keyspace.apply(script_command)

    state, _ = machine.apply(state, concurrent_command)

    assert keyspace.has_same_reads(state, seconds * SECOND, changed_keys) == is_same
