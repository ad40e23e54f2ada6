"""
Tests of the items that releases 0.14.0 and 0.15.0 have stored.

``tests/live/releases/test_rolling_jobs.py`` runs release 0.15.0 itself.
"""

from functools import partial
from itertools import chain

import pytest
from tests.recipes.test_limits import fill_store
from tests.recipes.test_queue import drain, new_queue, put, take

from multipaxos.recipes.queueing import old_items
from multipaxos.recipes.queueing.records import Record

LONG_AGO_MS = 10**12
CLAIM = "17:0:abc"


@pytest.fixture(autouse=True)
def small_writes(monkeypatch):
    """Let a few items take several writes."""
    monkeypatch.setattr(old_items, "ITEMS_PER_WRITE", (4, 2, 1))


def now_ms(simulation):
    return int(1000 * new_queue(simulation).runner.time_of_day())


def record(number, text, *, due_ms=1, failures=0, deaths=0):
    return f"{number} {due_ms} {failures} {deaths} {text}"


def store_waiting(simulation, texts, *, key="q/#waiting"):
    """Store items of one millisecond, whose numbers fall."""
    records = [record(9999 - index, text) for index, text in enumerate(texts)]
    simulation.call("RPUSH", key, *records)


def store_claimed(simulation, texts):
    store_waiting(simulation, texts, key=f"q/#claimed/{CLAIM}")
    simulation.call("SADD", "q/#claims", CLAIM)


def store_delayed(simulation, texts, *, due_ms=1, failures=0):
    for index, text in enumerate(texts):
        name = f"{index:012}-{100 + index}-{failures}"
        stored = record(100 + index, text, due_ms=due_ms + index, failures=failures)
        simulation.call("RPUSH", f"q/#delayed/{name}", stored)
        simulation.call("ZADD", "q/#delayed", str(due_ms + index), name)


def store_failed(simulation, texts):
    for number, text in enumerate(texts, 200):
        stored = record(number, text, failures=10)
        simulation.call("SET", f"q/#failed/{number}", f"OSError: no paper\n{stored}")
        simulation.call("ZADD", "q/#failed", str(LONG_AGO_MS + number), str(number))


def store_as_0_14(simulation, texts, numbers=None):
    numbers = numbers or range(1, len(texts) + 1)
    pairs = zip((f"q/item/{number}" for number in numbers), texts, strict=True)
    bounds = "q/first", str(min(numbers)), "q/last", str(max(numbers))
    simulation.call("MSET", *bounds, *chain.from_iterable(pairs))


each_kind_that_is_due = pytest.mark.parametrize(
    "store_items", [store_waiting, store_claimed, store_delayed, store_as_0_14]
)


def length(simulation, queue):
    return simulation.run(queue.store, queue.length)


def status(simulation, queue, number):
    return simulation.run(queue.store, partial(queue.status, number))


def stored_record(simulation, number):
    return Record.parse(simulation.call("GET", f"q/#record/{number}"))


# -- what is kept ----------------------------------------------------------------------------------


@pytest.mark.slow
@each_kind_that_is_due
def test_old_items_count_come_first_in_order_and_leave_no_keys(simulation, store_items):
    texts = ["a", "", "1 2 3 4 5", "two\nlines ", "é", '{"text": "b"}', *"cdef"]
    queue = new_queue(simulation)
    put(simulation, queue, "new")
    store_items(simulation, texts)

    assert length(simulation, queue) == len(texts) + 1
    assert drain(simulation, queue) == [*texts, "new"]
    simulation.wait(1.1)
    assert simulation.call("KEYS", "*") == ()


def test_a_waiting_item_keeps_its_number_attempts_and_due_time(simulation):
    queue = new_queue(simulation)
    put(simulation, queue, "before")
    simulation.wait(1)
    simulation.call("RPUSH", "q/#waiting", record(7, "old", due_ms=now_ms(simulation), failures=3))
    simulation.wait(1)
    put(simulation, queue, "after")

    items = [take(simulation, queue) for _ in range(3)]

    assert [item.text for item in items] == ["before", "old", "after"]
    assert (items[1].number, items[1].attempt) == (7, 4)


def test_a_delayed_item_keeps_its_attempts_and_due_time(simulation):
    store_delayed(simulation, ["a"], due_ms=now_ms(simulation) + 5000, failures=2)
    queue = new_queue(simulation)

    assert take(simulation, queue, 4.5) is None
    assert status(simulation, queue, 100).state == "delayed"
    item = take(simulation, queue, 0.7)

    assert (item.number, item.text, item.attempt) == (100, "a", 3)


def test_failed_items_stay_failed_with_their_attempts_errors_and_times(simulation):
    store_failed(simulation, ["two\nlines", *"bcdef"])
    queue = new_queue(simulation)

    assert take(simulation, queue) is None

    failed = status(simulation, queue, 200)
    assert (failed.state, failed.attempts, failed.error) == ("failed", 10, "OSError: no paper")
    assert stored_record(simulation, 200).text == "two\nlines"
    assert simulation.call("ZSCORE", queue.layout.failed, "205") == str(LONG_AGO_MS + 205)
    assert (length(simulation, queue), simulation.call("KEYS", "q/#failed*")) == (0, ())


def test_texts_without_a_number_or_with_the_same_number_are_all_kept(simulation):
    records = "by hand", "also by hand", *(record(7, text) for text in "abc")
    simulation.call("RPUSH", "q/#waiting", *records)

    assert drain(simulation, new_queue(simulation)) == ["by hand", "also by hand", *"abc"]


def test_items_of_0_14_keep_their_order_after_0_15_has_moved_some(simulation):
    simulation.call("RPUSH", "q/#waiting", record(1, "a", due_ms=0), record(2, "b", due_ms=0))
    store_as_0_14(simulation, "cd", [3, 4])

    assert drain(simulation, new_queue(simulation)) == [*"abcd"]


def test_items_of_release_0_2_have_no_first_number(simulation):
    store_as_0_14(simulation, "abc", [7, 8, 50])
    simulation.call("RENAME", "q/first", "q/token")

    assert drain(simulation, new_queue(simulation)) == [*"abc"]
    simulation.wait(1.1)
    assert simulation.call("KEYS", "*") == ()


def test_a_long_gap_between_items_of_0_14_takes_few_requests(simulation, monkeypatch):
    monkeypatch.undo()
    store_as_0_14(simulation, "ab", [1, 5000])

    with simulation.record_commands() as requests:
        assert drain(simulation, new_queue(simulation)) == ["a", "b"]

    assert len(requests) < 250


# -- beside other workers --------------------------------------------------------------------------


def test_an_old_claim_is_left_alone_while_its_lease_lives(simulation):
    store_claimed(simulation, "ab")
    simulation.call("SET", f"q/#lease/{CLAIM}", "an old worker", "PX", "5000")
    queue = new_queue(simulation)

    assert take(simulation, queue, 4) is None
    assert simulation.call("LLEN", f"q/#claimed/{CLAIM}") == length(simulation, queue) == 2

    assert take(simulation, queue, 4).text == "a"


@pytest.mark.parametrize("claim_deaths, deaths", [(-1, 0), (0, 1), (2, 3)])
def test_an_abandoned_claim_counts_a_death_unless_it_was_given_back(
    simulation, claim_deaths, deaths
):
    simulation.call("RPUSH", f"q/#claimed/17:{claim_deaths}:abc", record(7, "a"))
    simulation.call("SADD", "q/#claims", f"17:{claim_deaths}:abc")

    item = take(simulation, new_queue(simulation))

    assert item.attempt == 1
    assert stored_record(simulation, 7) == Record("a", was_claimed=deaths > 0, deaths=deaths)


def test_an_old_claim_without_items_is_deleted(simulation):
    simulation.call("SADD", "q/#claims", CLAIM)

    assert take(simulation, new_queue(simulation)) is None
    assert simulation.call("EXISTS", "q/#claims") == 0


@pytest.mark.slow
@each_kind_that_is_due
def test_an_idle_worker_finds_what_an_old_process_stores_later(simulation, store_items):
    queue = new_queue(simulation)
    call = simulation.start(queue.store, queue.take)
    simulation.wait(3)

    store_items(simulation, ["a"])

    assert simulation.wait_for_result(call).text == "a"


@pytest.mark.slow
@pytest.mark.parametrize("lag_seconds", [0, 0.003, 0.01, 0.03])
@each_kind_that_is_due
def test_workers_that_migrate_at_once_neither_lose_nor_double_an_item(
    simulation, store_items, lag_seconds
):
    store_items(simulation, "abcdefghij")
    store_failed(simulation, "vwxyz")
    queues = [new_queue(simulation) for _ in range(3)]

    calls = []
    for queue in queues:
        calls.append(simulation.start(queue.store, queue.take))
        simulation.wait(lag_seconds)
    taken = [simulation.wait_for_result(call).text for call in calls]

    assert sorted([*taken, *drain(simulation, queues[0])]) == [*"abcdefghij"]
    assert simulation.call("ZCARD", queues[0].layout.failed) == 5


@pytest.mark.slow
@pytest.mark.parametrize("request_count", range(1, 16))
def test_an_old_worker_can_take_an_item_at_any_step_of_the_migration(simulation, request_count):
    store_claimed(simulation, "abc")
    queue = new_queue(simulation)
    calls = simulation.cluster.calls
    last_count = len(calls) + request_count
    call = simulation.start(queue.store, queue.take)
    simulation.cluster.run_until(lambda: len(calls) >= last_count, limit_seconds=1)

    stored = simulation.call("LPOP", f"q/#claimed/{CLAIM}")

    texts = [simulation.wait_for_result(call).text, *drain(simulation, queue)]
    assert texts == [*("bc" if stored else "abc")]


# -- limits ----------------------------------------------------------------------------------------


@pytest.mark.slow
@each_kind_that_is_due
def test_large_items_move_one_at_a_time(simulation, store_items):
    texts = [letter * old_items.CHARACTERS_PER_WRITE for letter in "abc"]
    store_items(simulation, ["small", *texts])
    earlier_count = len(simulation.cluster.calls)

    assert drain(simulation, new_queue(simulation)) == ["small", *texts]

    requests = [*simulation.cluster.calls.values()][earlier_count:]
    sizes = [len(str(request.command)) for request in requests]
    assert max(sizes) // old_items.CHARACTERS_PER_WRITE == 1


@pytest.mark.slow
@each_kind_that_is_due
def test_old_items_are_given_back_and_done_in_a_full_store(simulation, store_items):
    store_items(simulation, "ab")
    fill_store(simulation, extra_bytes=10_000)
    queue = new_queue(simulation)

    item = take(simulation, queue)
    assert simulation.run(queue.store, partial(queue.give_back, item))

    assert drain(simulation, queue) == ["a", "b"]


@pytest.mark.slow
def test_in_a_full_store_waiting_items_move_only_shortly_before_their_turn(simulation):
    """Otherwise they would use up the reserve, which the workers need to finish them."""
    texts = [*map(str, range(40))]
    store_waiting(simulation, texts)
    fill_store(simulation, extra_bytes=10_000)
    queue = new_queue(simulation)

    items = [take(simulation, queue) for _ in range(10)]

    assert simulation.call("ZCARD", queue.layout.waiting) < 8
    assert [item.text for item in items] + drain(simulation, queue) == texts
