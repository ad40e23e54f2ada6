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


def test_an_item_is_left_alone_until_its_old_worker_has_lost_it(simulation):
    store_old_items(simulation, {1: "held", 5000: "free"})
    simulation.call("SET", "q/worker/1", "an old worker", "PX", "3000")
    held_until = simulation.now + 2.9
    queue = new_queue(simulation)

    with simulation.record_commands() as requests:
        assert drain(simulation, queue) == ["free"]

    assert len(requests) < 250
    item = take(simulation, queue, 4)
    assert (item.number, item.text) == (1, "held")
    assert simulation.now > held_until


def test_an_item_that_an_old_worker_claims_meanwhile_is_not_moved(simulation, monkeypatch):
    store_old_items(simulation, {1: "a"})
    queue = new_queue(simulation)
    execute = queue.store.execute

    async def execute_after_old_worker(*command, **options):
        if "LPUSH" in command:
            await execute("SET", "q/worker/1", "an old worker")
        return await execute(*command, **options)

    monkeypatch.setattr(queue.store, "execute", execute_after_old_worker)

    assert take(simulation, queue) is None
    assert simulation.call("GET", "q/item/1") == "a"


def test_an_idle_worker_gets_what_an_old_process_puts(simulation):
    queue = new_queue(simulation)
    call = simulation.start(queue.store, queue.take)
    simulation.wait(1)

    store_old_items(simulation, {30: "a"})
    simulation.wait(0.2)

    assert call.result.text == "a"


def test_old_items_are_done_in_a_full_store(simulation):
    store_old_items(simulation, {1: "a", 2: "b"})
    fill_store(simulation, extra_bytes=10_000)
    queue = new_queue(simulation)

    item = take(simulation, queue)
    assert simulation.run(queue.store, partial(queue.give_back, item))

    assert drain(simulation, queue) == ["a", "b"]
