"""A slow script that has searched all keys is checked without another search."""

from random import Random

import pytest
from immutables import Map

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import tagged
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.keyspace.quota import tally_of
from multipaxos.machines.workspace import Workspace
from multipaxos.runtime.redis.scripting.added_keys import added_keys


@pytest.mark.uncounted
@pytest.mark.parametrize("size", [0, 1, 16, 17, 500, 5000])
def test_exactly_the_new_keys_are_found(size: int) -> None:
    """Whatever shape the tree has, and although values look like keys."""
    rng, names = Random(size), [str(number) for number in range(2 * size + 9)]
    old = new = Map({name: rng.choice(names) for name in names[:size]})
    for _ in range(60):
        key = rng.choice(names)
        new = new.delete(key) if key in new else new.set(key, (rng.choice(names), 7))

        assert {*added_keys(old, new)} == {*new} - {*old}


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize(
    "change, seconds, is_same",
    [
        ("SET b2 x", 0, True),
        ("DEL b", 0, True),
        ("SET a2 x", 0, False),
        ("RPUSH a2" + " element" * 2000, 0, False),
        ("DEL a", 0, False),
        ("FLUSHDB", 0, False),
        ("GET a", 5, False),
    ],
    ids=lambda given: str(given)[:8],
)
def test_a_search_is_outdated_only_by_keys_that_match(
    change: str, seconds: int, database: int, *, is_same: bool
) -> None:
    """They may have come, gone or expired."""
    machine = Dictionary()
    texts = "SET a x EX 5", "SET b x", "KEYS a*", change
    *writes, search, later = (tagged(tuple(text.split()), database) for text in texts)
    state, _ = machine.apply_all(machine.initial(), writes)
    keys = Workspace(machine, tally_of(state))
    assert keys.apply(search) == ("a",)

    state, _ = machine.apply(state, later)

    assert keys.would_see_the_same(state, seconds * SECOND, added_keys) == is_same
