"""The sorted set behind the indexes, held against ``sorted``."""

from random import Random

import pytest

from multipaxos.machines.keyspace import sorted_set
from multipaxos.machines.keyspace.sorted_set import SortedSet


@pytest.mark.parametrize("seed", range(5))
def test_a_set_and_its_copies_change_independently(seed, monkeypatch):
    monkeypatch.setattr(sorted_set, "LEAF_ITEMS_MAX", 3)
    rng = Random(seed)
    initial = range(0, 40, 1 + 10 * seed)
    pairs = [(SortedSet(initial), set(initial))]

    for _ in range(1000):
        items, model = rng.choice(pairs)
        number, start, stop = (rng.randrange(-1, 41) for _ in range(3))
        if rng.random() < 0.02:
            pairs.append((items.copy(), model.copy()))
        elif rng.random() < 0.2 * seed:
            items.add(number)
            model.add(number)
        else:
            items.discard(number)
            model.discard(number)

        between = sorted(each for each in model if start <= each < stop)
        assert [*items.between(start, stop)] == between
        assert [*items.between(start, stop, reverse=True)] == between[::-1]
        assert items.count_between(start, stop) == len(between)
        assert all([*items] == sorted(model) for items, model in pairs)


def test_no_leaf_grows_without_bound():
    items = SortedSet()

    for number in range(3 * sorted_set.LEAF_ITEMS_MAX):
        items.add(-number)

    assert max(map(len, vars(items)["_leaves"])) <= sorted_set.LEAF_ITEMS_MAX
