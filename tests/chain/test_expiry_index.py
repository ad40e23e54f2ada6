"""Tests the index that keeps keys sorted by expiry time."""

from random import Random

import pytest

from multipaxos.chain.expiry_index import ExpiryIndex
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace import sorted_set
from multipaxos.machines.maps import Map


def test_the_index_agrees_with_a_full_scan_of_the_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_set, "LEAF_ITEMS_MAX", 4)
    rng = Random(1)
    machine = Dictionary()
    index = ExpiryIndex()
    state = Map()
    expired = []
    for _ in range(300):
        keys = [str(number) for number in rng.sample(range(40), 3)]
        state = state.update({key: rng.choice(["v", ("v", rng.randint(1, 9))]) for key in keys})

        original = index
        index = original.copy()
        index.update_keys(machine, state, keys)

        assert original.expired_keys(time=7, at_most=12) == expired
        expiries = sorted(machine.ends(state))
        expired = [key for expiry_time, key in expiries if expiry_time <= 7][:12]
        assert (
            index.expired_keys(time=7, at_most=12)
            == ExpiryIndex.from_state(machine, state).expired_keys(time=7, at_most=12)
            == expired
        )
        assert (index.earliest_time, index.earliest_key) == min(expiries, default=(None, ""))
