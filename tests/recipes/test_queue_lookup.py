"""Tests of unique items, and of a queue's ``status`` and ``cancel``."""

from functools import partial

import pytest
from tests.recipes.test_limits import fill_store
from tests.recipes.test_queue import drain, new_queue, put, take
from tests.recipes.test_queue_jobs import Worker, intercept, keys_of_items, status

from multipaxos import ReplicatedDict
from multipaxos.client import CommandError
from multipaxos.instruments.simulation.recipes.transfers import SimulatedRunner, SimulatedStore


@pytest.fixture
def queue(simulation):
    return new_queue(simulation)


def cancel(simulation, queue, *number, **options):
    return simulation.run(queue.store, partial(queue.cancel, *number, **options))


def give_back(simulation, queue, item):
    assert simulation.run(queue.store, partial(queue.give_back, item))


# -- unique items ----------------------------------------------------------------------------------


@pytest.mark.parametrize("delay_seconds", [0, 1])
def test_an_unclaimed_item_absorbs_a_put_and_stays_as_it_is(simulation, queue, delay_seconds):
    put(simulation, queue, "before")
    first = put(simulation, queue, "first", unique="u", delay_seconds=delay_seconds)

    with simulation.record_commands() as requests:
        second = put(simulation, queue, "second", unique="u", priority=9)
    put(simulation, queue, "other", unique="v", priority=-1)
    simulation.wait(1)

    assert (second, "TRANSACTION" in requests) == (first, False)
    assert drain(simulation, queue) == ["before", "first", "other"]
    assert keys_of_items(simulation) == []


def test_a_claimed_item_absorbs_nothing_even_after_it_has_returned(simulation, queue):
    put(simulation, queue, "first", unique="u")
    give_back(simulation, queue, take(simulation, queue))

    (second,) = put(simulation, queue, "second", unique="u")
    assert put(simulation, queue, "absorbed", unique="u") == [second]
    items = [take(simulation, queue) for _ in range(2)]
    (third,) = put(simulation, queue, "third", unique="u")
    give_back(simulation, queue, items[0])

    assert status(simulation, queue, unique="u").number == third
    assert drain(simulation, queue) == ["first", "third"]
    assert status(simulation, queue, unique="u").number == second


def test_the_end_of_an_older_item_leaves_the_text_to_the_newest(simulation, queue):
    put(simulation, queue, "first", unique="u")
    item = take(simulation, queue)
    second = put(simulation, queue, "second", unique="u")

    simulation.run(queue.store, partial(queue.done, item))

    assert put(simulation, queue, "absorbed", unique="u") == second


@pytest.mark.parametrize("store_count", [1, 6])
def test_concurrent_puts_with_one_text_add_one_item(simulation, store_count):
    queues = [new_queue(simulation) for _ in range(store_count)] * (6 // store_count)

    calls = [simulation.start(each.store, partial(each.put, "a", unique="u")) for each in queues]

    assert len({*map(simulation.wait_for_result, calls)}) == 1
    assert drain(simulation, queues[0]) == ["a"]


def test_each_task_has_its_own_texts(simulation, queue):
    first, second = (queue.task(lambda _: None, name=name) for name in "ab")

    numbers = simulation.run(queue.store, partial(first.using(unique="u").put_many, [(1,), (2,)]))
    assert status(simulation, queue, unique="u").number == numbers[0] == numbers[1]
    other = simulation.run(queue.store, partial(second.using(unique="u").put, 3))

    with pytest.raises(ValueError, match=r"the tasks 'a' and 'b' have items .* also pass task="):
        cancel(simulation, queue, unique="u")
    assert cancel(simulation, queue, unique="u", task=first)
    assert status(simulation, queue, unique="u").number == other


@pytest.mark.parametrize("is_claimed_meanwhile", [False, True])
def test_an_atomic_function_commits_only_while_the_absorbing_item_waits(
    simulation, queue, monkeypatch, is_claimed_meanwhile
):
    worker = new_queue(simulation)
    (first,) = put(simulation, queue, "first", unique="u")
    items = []

    async def claim_before_commit(command, send):
        if command[0] == "TRANSACTION" and is_claimed_meanwhile and not items:
            items.append(simulation.start(worker.store, worker.take))
            await queue.runner.sleep(0.1)
        return await send()

    intercept(monkeypatch, queue.store, claim_before_commit)
    marks = ReplicatedDict(SimulatedStore(queue.store, SimulatedRunner), "marks/", type=bool)
    store = queue.store = marks._store  # noqa: SLF001

    def change():
        marks["changed"] = True
        return queue.put("second", unique="u")

    number = simulation.run(store.program, store.atomic(change))

    assert (number != first) == is_claimed_meanwhile
    assert simulation.call("GET", "marks/changed") == "true"
    assert drain(simulation, worker) == ["second" if is_claimed_meanwhile else "first"]


# -- status and cancel -----------------------------------------------------------------------------


def test_status_follows_an_item_and_cancel_removes_it_unless_it_is_claimed(simulation, queue):
    failed, retried, running = put(simulation, queue, "raise 9", "raise 8", "sleep 5")
    simulation.call("SET", f"q/#record/{failed}", '{"text": "raise 9", "failures": 1}')
    worker = Worker(simulation, attempts=2)
    simulation.wait(0.5)
    (waiting,) = put(simulation, queue, 5000 * "x", unique="u")
    (due,) = put(simulation, queue, "due", delay_seconds=0.001)
    numbers = failed, retried, running, waiting, due

    found = [status(simulation, queue, number) for number in numbers]
    are_cancelled = [cancel(simulation, queue, number) for number in numbers]
    simulation.wait(15)

    error = "ValueError: no such address"
    assert [(each.state, each.attempts, each.error) for each in found] == [
        ("failed", 2, error),
        ("delayed", 1, error),
        ("running", 0, None),
        ("waiting", 0, None),
        ("waiting", 0, None),
    ]
    assert are_cancelled == [True, True, False, True, True]
    assert (len(worker.began), keys_of_items(simulation)) == (3, [])
    assert not any(status(simulation, queue, n) or cancel(simulation, queue, n) for n in numbers)
    assert not status(simulation, queue, unique="u")
    assert not cancel(simulation, queue, unique="u")


def test_an_item_that_is_claimed_during_cancel_stays(simulation, queue, monkeypatch):
    worker = new_queue(simulation)
    (number,) = put(simulation, queue, "a")
    takes = []

    async def claim_first(command, send):
        if command[0] == "TRANSACTION":
            takes.append(simulation.start(worker.store, worker.take))
            await queue.store.sleep(0.1)
        return await send()

    intercept(monkeypatch, queue.store, claim_first)

    assert not cancel(simulation, queue, number)
    assert takes[0].result.number == number


def test_a_full_store_lets_items_be_absorbed_and_cancelled(simulation, queue):
    numbers = put(simulation, queue, "a", unique="u")
    fill_store(simulation, extra_bytes=10_000)

    assert put(simulation, queue, "b", unique="u") == numbers
    with pytest.raises(CommandError, match="exceed its quota"):
        put(simulation, queue, "c", unique="v")
    assert cancel(simulation, queue, unique="u")


@pytest.mark.parametrize(
    "arguments, message",
    [
        ({}, "either"),
        ({"number": 1, "unique": "u"}, "either"),
        ({"number": "1"}, "is an int"),
        ({"unique": "u", "task": "a"}, "what @task has returned"),
    ],
)
def test_an_item_must_be_named_in_one_way(simulation, queue, arguments, message):
    with pytest.raises(TypeError, match=message):
        status(simulation, queue, **arguments)
