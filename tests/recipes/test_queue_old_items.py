"""Tests of the items that release 0.14.0 has stored. ``tests/live`` runs that release itself."""

from functools import partial

import pytest
from tests.recipes.test_limits import fill_store
from tests.recipes.test_queue import drain, new_queue, put, take


def store_old_items(simulation, texts_by_number):
    items = [part for n, text in texts_by_number.items() for part in (f"q/item/{n}", text)]
    bounds = ("q/first", str(min(texts_by_number)), "q/last", str(max(texts_by_number)))
    simulation.call("MSET", *bounds, *items)


@pytest.mark.parametrize("has_first", [True, False], ids=["0.14.0", "0.2.0"])
def test_old_items_count_come_first_and_leave_no_keys(simulation, has_first):
    store_old_items(simulation, {7: "a", 8: "b", 50: "c"})
    if not has_first:
        simulation.call("RENAME", "q/first", "q/token")
    queue = new_queue(simulation)
    put(simulation, queue, "d")

    assert simulation.run(queue.store, queue.length) == 4
    assert drain(simulation, queue) == [*"abcd"]
    simulation.wait(1.1)
    assert simulation.call("KEYS", "*") == ()


def test_a_long_gap_between_old_items_takes_few_requests(simulation):
    store_old_items(simulation, {1: "a", 5000: "b"})
    queue = new_queue(simulation)

    with simulation.record_commands() as requests:
        assert drain(simulation, queue) == ["a", "b"]

    assert len(requests) < 250


def test_two_workers_do_not_both_move_an_item(simulation):
    store_old_items(simulation, {1: "a", 2: "b"})
    queues = [new_queue(simulation), new_queue(simulation)]

    calls = [simulation.start(queue.store, queue.take) for queue in queues]
    simulation.wait(1)

    assert sorted(call.result.text for call in calls) == ["a", "b"]
    assert simulation.run(queues[0].store, queues[0].length) == 2


def test_old_items_are_done_in_a_full_store(simulation):
    store_old_items(simulation, {1: "a", 2: "b"})
    fill_store(simulation, extra_bytes=10_000)
    queue = new_queue(simulation)

    item = take(simulation, queue)
    assert simulation.run(queue.store, partial(queue.give_back, item))

    assert drain(simulation, queue) == ["a", "b"]
