"""The index of expiry times stays in order, however its keys come and go."""

from random import Random

import pytest
from immutables import Map

from multipaxos.chain import deadlines
from multipaxos.chain.deadlines import Deadlines
from multipaxos.machines.dictionary import Dictionary


def test_it_agrees_with_a_look_at_the_whole_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """No run grows long, and a copy leaves its original alone."""
    monkeypatch.setattr(deadlines, "RUN_MAX", 4)
    rng, machine, index, state, due = Random(1), Dictionary(), Deadlines(), Map(), []
    for _ in range(300):
        keys = [str(number) for number in rng.sample(range(40), 3)]
        state = state.update({key: rng.choice(["v", ("v", rng.randint(1, 9))]) for key in keys})

        original, index = index, index.copy()
        index.follow(machine, state, keys)

        assert original.due(7, 12) == due
        ends = sorted(machine.ends(state))
        due = [key for end, key in ends if end <= 7][:12]
        assert index.due(7, 12) == Deadlines.of(machine, state).due(7, 12) == due
        assert (index.first, index.first_key) == min(ends, default=(None, ""))
        assert all(len(run) <= 4 for run in index.databases[0].runs)
