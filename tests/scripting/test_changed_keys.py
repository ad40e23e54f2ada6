"""A slow script that has searched all keys, or used many, is checked without visiting them."""

from itertools import product
from random import Random

import pytest
from immutables import Map

from multipaxos.machines import workspace
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import tagged
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.keyspace.quota import tally_of
from multipaxos.machines.state_machine import State
from multipaxos.machines.workspace import Workspace
from multipaxos.runtime.redis.scripting.changed_keys import changed_keys


@pytest.mark.parametrize("size", [0, 1, 16, 17, 500, 5000])
def test_exactly_the_changed_keys_are_found(size: int) -> None:
    """Whatever shape the tree has, and although values look like keys."""
    rng, names = Random(size), [str(number) for number in range(2 * size + 9)]
    old = new = Map({name: rng.choice(names) for name in names[:size]})
    for _ in range(60):
        key = rng.choice(names)
        is_deleted = key in new and rng.random() < 0.7
        new = new.delete(key) if is_deleted else new.set(key, (rng.choice(names), 7))

        assert changed_keys(old, new) == {name for name in names if old.get(name) != new.get(name)}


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

    assert keys.would_see_the_same(state, seconds * SECOND, changed_keys) == is_same


@pytest.mark.parametrize("database", [0, 3])
def test_many_keys_are_compared_in_steps_and_not_again(
    database: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The verdict is the same, whether a key changes before that comparison or after it."""
    monkeypatch.setattr(workspace, "KEYS_AT_ONCE", 10)
    machine, names = Dictionary().at(2 * SECOND), [f"k{number}" for number in range(25)]

    def after(state: State, *texts: str, by: Dictionary = machine) -> State:
        return by.apply_all(state, [tagged(tuple(one.split()), database) for one in texts])[0]

    first = after(Map(), "SET k0 x EX 1", "SET k1 x EX 5", "SET k2 x", by=Dictionary())
    changes = "SET other x", "SET k2 y", "SET k2 x", "DEL k2", "SET k3 x", "FLUSHDB"
    verdicts = set()
    for early, late, seconds in product(changes, changes, (0, 2, 5)):
        plain, compared = (Workspace(machine, tally_of(first)) for _ in range(2))
        for keys in (plain, compared):
            keys.apply(tagged(("MGET", *names), database))
        state = after(first, early)

        assert len([*compared.compare_with(state)]) == 3

        question = after(state, late), seconds * SECOND, changed_keys
        verdicts.add(verdict := plain.would_see_the_same(*question))
        monkeypatch.setattr(compared, "keys_used", None)
        assert compared.would_see_the_same(*question) == verdict
    assert verdicts == {True, False}
