"""Tests of a queue's ``put``, ``take``, ``done`` and ``give_back``."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from math import inf, nan

import pytest
from tests.recipes.simulation import RecipeSimulation

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client import ClientError, CommandError, NotReachableError, UnknownOutcomeError
from multipaxos.instruments.simulation.recipes.transfers import SimulatedRunner, SimulatedStore
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.recipes import AsyncQueue, AsyncSession
from multipaxos.recipes.queueing import claiming


@dataclass
class Mail:
    to: str
    copies: int = 1


def new_queue(simulation, key="q", **options):
    """Return a queue in a new program, which also has atomic functions."""
    program = simulation.program()
    runner = SimulatedRunner(SimulatedStore(program, SimulatedRunner))
    runner.store = program
    program._execute = lambda command, _seconds: program.execute(*command)  # noqa: SLF001
    program.atomic = runner.wrap
    return AsyncQueue(program, key=key, **options)


def put(simulation, queue, *values, **options):
    return [simulation.run(queue.store, partial(queue.put, value, **options)) for value in values]


def take(simulation, queue, timeout_seconds=0):
    return simulation.run(queue.store, partial(queue.take, timeout_seconds=timeout_seconds))


def drain(simulation, queue):
    """Finish all items that are due, and return their texts."""
    texts = []
    while item := take(simulation, queue):
        texts.append(item.text)
        assert simulation.run(queue.store, partial(queue.done, item))
    return texts


def test_items_come_in_order_with_rising_tokens(simulation):
    queue = new_queue(simulation)
    texts = ["a", "", "1 2 3 4 5", "two\nlines ", "é"]
    numbers = put(simulation, queue, *texts)

    items = [take(simulation, queue) for _ in texts]

    assert [(item.number, item.text, item.value, item.attempt) for item in items] == [
        (number, text, text, 1) for number, text in zip(numbers, texts, strict=True)
    ]
    assert [item.token for item in items] == sorted({item.token for item in items})


def test_the_concurrent_puts_of_many_stores_never_conflict(simulation):
    queues = [new_queue(simulation) for _ in range(8)]

    with simulation.record_commands() as requests:
        calls = [simulation.start(queue.store, partial(queue.put, "work")) for queue in queues]
        numbers = {*map(simulation.wait_for_result, calls)}

    assert len(numbers) == len(requests) == 8


@pytest.mark.parametrize("size, request_count", [(1, 2), (5000, 7)])
def test_the_concurrent_puts_of_one_store_share_requests_and_stay_in_order(
    simulation, size, request_count
):
    queue = new_queue(simulation)
    texts = [letter * size for letter in "abcdefghijklmnopq"]

    with simulation.record_commands() as requests:
        for call in [simulation.start(queue.store, partial(queue.put, text)) for text in texts]:
            simulation.wait_for_result(call)

    assert (len(requests), drain(simulation, queue)) == (request_count, texts)


def test_in_an_outage_each_put_says_whether_it_may_have_been_sent(simulation):
    queue = new_queue(simulation)
    errors = {}

    async def try_to_put(text):
        with pytest.raises(ClientError) as caught:
            await queue.put(text)
        errors[text] = caught.type

    with simulation.outage():
        for text in "abcdefgh":
            simulation.start(queue.store, partial(try_to_put, 5000 * text))
            simulation.wait(0.3)
        simulation.wait(5)
    simulation.wait(5)

    unknown = {text for text, error in errors.items() if error is UnknownOutcomeError}
    assert (len(errors), {*errors.values()}) == (8, {UnknownOutcomeError, NotReachableError})
    assert {*drain(simulation, queue)} <= unknown


def test_each_waiting_worker_gets_a_new_item_promptly(simulation):
    producer, *workers = [new_queue(simulation) for _ in range(3)]
    calls = [simulation.start(worker.store, worker.take) for worker in workers * 2]
    simulation.wait(0.2)

    put(simulation, producer, *"abcd")
    simulation.wait(0.3)

    assert sorted(call.result.text for call in calls) == [*"abcd"]


def test_an_item_wakes_only_one_of_the_callers_that_wait_in_a_store(simulation):
    producer, queue = new_queue(simulation), new_queue(simulation)
    for _ in range(30):
        simulation.start(queue.store, queue.take)
    simulation.wait(1)

    with simulation.record_commands() as requests:
        put(simulation, producer, "a")
        simulation.wait(0.3)

    assert len(requests) < 10
    assert take(simulation, queue, 0.1) is None


def test_busy_workers_take_items_without_conflicts(simulation):
    queues = [new_queue(simulation) for _ in range(10)]
    put(simulation, queues[0], *map(str, range(10)))

    with simulation.record_commands() as requests:
        calls = [simulation.start(queue.store, queue.take) for queue in queues]
        items = [*map(simulation.wait_for_result, calls)]

    assert len({item.text for item in items}) == requests.count("TRANSACTION") == 10


def test_an_item_whose_text_was_lost_in_a_retry_is_taken_again(simulation, monkeypatch):
    """The servers keep only small results for answering a retried request."""
    queue = new_queue(simulation)
    execute = queue.store.execute
    put(simulation, queue, "long")
    losses = []

    async def execute_losing_result(*command: str, **options: float) -> Outcome:
        outcome = await execute(*command, **options)
        if "ZRANGESTORE" in command and not losses:
            losses.append(command)
            return Chosen(link=outcome.link, result=(True, RESULT_TOO_LARGE, 1, 0))
        return outcome

    monkeypatch.setattr(queue.store, "execute", execute_losing_result)

    item = take(simulation, queue, 1)

    assert (item.text, item._entry.record.deaths, len(losses)) == ("long", 0, 1)  # noqa: SLF001


def test_the_items_of_a_dead_worker_go_to_another_in_order(simulation):
    first, second = [new_queue(simulation, lease_seconds=n) for n in (2, 60)]
    put(simulation, first, *"abc")
    taken = [take(simulation, first) for _ in "abc"]
    assert take(simulation, second, 5) is None
    first.store.die()

    item = take(simulation, second, 3.5)
    put(simulation, second, "d")

    assert (item.number, item.text, item.attempt) == (taken[0].number, "a", 1)
    assert item.token > taken[-1].token
    assert simulation.run(second.store, second.length) == 4
    assert drain(simulation, second) == [*"bcd"]


def test_an_item_that_is_given_back_returns_to_the_front_without_limit(simulation):
    queue = new_queue(simulation, attempts=2)
    put(simulation, queue, "a", "b")

    for attempt in range(1, 13):
        item = take(simulation, queue)
        assert (item.text, item.attempt) == ("a", attempt)
        assert simulation.run(queue.store, partial(queue.give_back, item))

    assert not simulation.run(queue.store, partial(queue.done, item))
    assert not simulation.run(queue.store, partial(queue.give_back, item))
    assert drain(simulation, queue) == ["a", "b"]


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 0, 1)])
def test_items_that_are_given_back_keep_their_order(simulation, order):
    queue = new_queue(simulation)
    put(simulation, queue, *"abcd")
    items = [take(simulation, queue) for _ in order]

    for index in order:
        simulation.run(queue.store, partial(queue.give_back, items[index]))

    assert drain(simulation, queue) == [*"abcd"]


def test_closing_a_session_returns_its_items_to_waiting_workers(simulation):
    session = AsyncSession(simulation.program(), lease_seconds=600)
    queue, other = AsyncQueue(session, key="q"), new_queue(simulation)
    put(simulation, queue, "a")
    item = take(simulation, queue)
    call = simulation.start(other.store, other.take)
    simulation.wait(1)

    simulation.run(session.store, session.close)
    simulation.wait(0.2)

    assert call.result.number == item.number


def test_done_ends_an_item_that_another_worker_has_taken(simulation):
    slow, other = new_queue(simulation, lease_seconds=1), new_queue(simulation)
    put(simulation, slow, "a")
    item = take(simulation, slow)
    slow.store.cut_off_until = simulation.now + 3
    assert take(simulation, other, 5).text == "a"
    other.store.die()
    simulation.wait(12)

    assert not simulation.run(slow.store, partial(slow.done, item))

    assert drain(simulation, slow) == []
    assert simulation.call("KEYS", "*") == ()


def test_give_back_does_not_revive_an_item_that_an_earlier_worker_has_finished(simulation):
    slow, other = new_queue(simulation, lease_seconds=1), new_queue(simulation)
    put(simulation, slow, "a")
    first = take(simulation, slow)
    slow.store.cut_off_until = simulation.now + 3
    second = take(simulation, other, 5)
    simulation.wait(3)
    simulation.run(slow.store, partial(slow.done, first))

    simulation.run(other.store, partial(other.give_back, second))

    assert drain(simulation, other) == []


@pytest.mark.parametrize("key", ["a*b->c", 4051 * "k"], ids=["star", "long"])
def test_a_queue_works_with_any_key(simulation, key):
    queue = new_queue(simulation, key)
    put(simulation, queue, "short", unique="text")
    put(simulation, queue, 5000 * "x")

    assert drain(simulation, queue) == ["short", 5000 * "x"]


def test_a_key_that_leaves_no_room_for_the_suffixes_is_refused(simulation):
    with pytest.raises(ValueError, match="key can have 4051 characters"):
        AsyncQueue(simulation.program(), key=4052 * "k")


def test_put_many_takes_few_writes_and_keeps_the_order(simulation):
    queue = new_queue(simulation)
    texts = [f"{number:0100}" for number in range(1000)]

    with simulation.record_commands() as requests:
        numbers = simulation.run(queue.store, partial(queue.put_many, iter(texts)))

    assert (len(requests), len(set(numbers))) == (3, 1000)
    assert simulation.call("ZRANGE", "q/#ready", "0", "-1") == tuple(map(str, numbers))
    assert simulation.run(queue.store, partial(queue.put_many, [])) == []


@pytest.mark.parametrize("texts, message", [("abc", "a list of items"), (["a", None], "strings")])
def test_put_many_checks_all_items_first(simulation, texts, message):
    with pytest.raises(TypeError, match=message):
        new_queue(simulation).put_many(texts)


def test_an_item_of_another_queue_is_refused(simulation):
    queue = new_queue(simulation)
    other = AsyncQueue(queue.store, key="other")
    put(simulation, queue, "a")
    item = take(simulation, queue)

    with pytest.raises(ValueError, match="not taken this item from the queue 'other'"):
        simulation.run(queue.store, partial(other.done, item))


# -- delays ----------------------------------------------------------------------------------------


def test_a_delayed_item_counts_and_arrives_when_it_is_due(simulation):
    queue = new_queue(simulation)
    waiter = new_queue(simulation)
    call = simulation.start(waiter.store, waiter.take)
    put(simulation, queue, "late", delay_seconds=timedelta(hours=1))
    put_at = simulation.now
    put(simulation, queue, "soon", delay_seconds=5)

    assert simulation.run(queue.store, queue.length) == 2
    assert take(simulation, queue) is None
    assert simulation.wait_for_result(call).text == "soon"
    assert 5 <= call.returned_at - put_at < 5.1


def test_items_that_are_due_at_the_same_time_come_in_order(simulation):
    queue = new_queue(simulation)
    texts = [*map(str, range(12))]
    puts = [queue.put(text, delay_seconds=1) for text in texts]
    for each in puts:
        simulation.run(queue.store, lambda each=each: each)
    simulation.wait(1)

    assert drain(simulation, queue) == texts


@pytest.mark.parametrize("seconds", [None, "5", datetime(2030, 1, 1, tzinfo=UTC)])
def test_a_delay_of_another_type_is_refused(simulation, seconds):
    with pytest.raises(TypeError, match="delay_seconds must be a number or a timedelta"):
        new_queue(simulation).put("a", delay_seconds=seconds)


def test_more_due_items_than_one_write_promotes_come_in_order(simulation, monkeypatch):
    monkeypatch.setattr(claiming, "PROMOTIONS_MAX", 2)
    queue = new_queue(simulation)
    put(simulation, queue, *"abcde", delay_seconds=1)
    simulation.wait(1)

    assert drain(simulation, queue) == [*"abcde"]


@pytest.mark.parametrize("seconds", [nan, inf, -inf, 1e11])
def test_an_impossible_delay_is_refused(simulation, seconds):
    with pytest.raises(ValueError, match="delay_seconds must be"):
        new_queue(simulation).put("a", delay_seconds=seconds)


def test_a_delayed_item_starts_before_those_that_became_due_later(simulation):
    queue = new_queue(simulation)
    put(simulation, queue, "first")
    put(simulation, queue, "delayed", delay_seconds=1)
    simulation.wait(2)
    put(simulation, queue, "last")

    assert drain(simulation, queue) == ["first", "delayed", "last"]


# -- priorities ------------------------------------------------------------------------------------


@pytest.mark.parametrize("delay_seconds", [0, 1])
def test_the_higher_priority_starts_first(simulation, monkeypatch, delay_seconds):
    monkeypatch.setattr(claiming, "PROMOTIONS_MAX", 2)
    queue = new_queue(simulation)
    for index, priority in enumerate([-100, 0, 100, 1, -1, 100, 0]):
        put(
            simulation, queue, f"{priority}/{index}", priority=priority, delay_seconds=delay_seconds
        )
    put(simulation, queue, "not due", priority=100, delay_seconds=3600)
    simulation.wait(1)

    items = [take(simulation, queue, 1) for _ in range(7)]

    assert [item.text for item in items] == [
        "100/2",
        "100/5",
        "1/3",
        "0/1",
        "0/6",
        "-1/4",
        "-100/0",
    ]
    assert take(simulation, queue) is None


@pytest.mark.parametrize("priority", [101, -101, 0.5, "1", None, True])
def test_an_impossible_priority_is_refused(simulation, priority):
    with pytest.raises(ValueError, match="priority must be a whole number from -100 to 100"):
        new_queue(simulation).put("a", priority=priority)


# -- types -----------------------------------------------------------------------------------------


def test_a_typed_queue_has_objects_and_their_json(simulation):
    queue = new_queue(simulation, type=Mail)
    put(simulation, queue, Mail("Ada"))

    item = take(simulation, queue)

    assert (item.value, item.text) == (Mail("Ada"), '{"to":"Ada","copies":1}')


def test_a_value_that_does_not_fit_is_refused_at_put(simulation):
    with pytest.raises(ValueError, match="does not fit Mail"):
        new_queue(simulation, type=Mail).put("Ada")
    with pytest.raises(TypeError, match="To put a dict, give the queue a type"):
        new_queue(simulation).put({"to": "Ada"})


def test_a_taken_item_that_does_not_fit_raises_for_its_value_and_can_be_finished(simulation):
    put(simulation, new_queue(simulation), "Ada")
    queue = new_queue(simulation, type=Mail)

    item = take(simulation, queue)

    with pytest.raises(ValueError, match="does not fit Mail"):
        _ = item.value
    assert simulation.run(queue.store, partial(queue.done, item))


# -- foreign data ----------------------------------------------------------------------------------


@pytest.mark.parametrize("key, delay_seconds", [("q/#ready", 0), ("q/#later", 1)])
def test_a_put_into_a_key_of_another_type_is_refused(simulation, key, delay_seconds):
    queue = new_queue(simulation)
    simulation.call("SET", key, "text")

    with pytest.raises(CommandError, match=f"{key!r} belongs to a queue"):
        put(simulation, queue, "a", delay_seconds=delay_seconds)
    with pytest.raises(CommandError, match="WRONGTYPE"):
        take(simulation, queue)
    assert simulation.call("KEYS", "*") == (key,)


def test_a_record_that_was_overwritten_by_hand_is_an_items_text(simulation):
    queue = new_queue(simulation)
    (number,) = put(simulation, queue, "a")
    simulation.call("SET", f"q/#record/{number}", "by hand")

    assert drain(simulation, queue) == ["by hand"]


def test_a_record_keeps_the_fields_of_a_newer_release(simulation):
    queue = new_queue(simulation)
    (number,) = put(simulation, queue, "a")
    simulation.call("SET", f"q/#record/{number}", '{"text": "a", "colour": [1]}')

    simulation.run(queue.store, partial(queue.give_back, take(simulation, queue)))

    assert '"colour": [1]' in simulation.call("GET", f"q/#record/{number}")


def test_a_claim_that_has_lost_its_items_is_removed(simulation):
    simulation.call("SADD", "q/#taken", "lost")

    assert take(simulation, new_queue(simulation)) is None
    assert simulation.call("KEYS", "*") == ()


def test_the_length_counts_more_claims_than_one_request_reads(simulation):
    names = [*map(str, range(130))]
    simulation.call("SADD", "q/#taken", *names)
    for name in names[::43]:
        simulation.call("ZADD", f"q/#taken/{name}", "1", "1", "2", "2")
    queue = new_queue(simulation)

    assert simulation.run(queue.store, queue.length) == 8


def test_a_queue_whose_claims_keep_changing_never_seems_empty(simulation, monkeypatch):
    queue, worker = new_queue(simulation), new_queue(simulation)
    put(simulation, queue, "a")
    items = [take(simulation, worker)]
    execute = queue.store.execute

    async def execute_after_a_new_claim(*command, **options):
        same_program = AsyncQueue(worker.store, key="q")
        finished = worker.store.new_event()

        async def claim_again():
            await same_program.give_back(items[-1])
            items.append(await same_program.take())
            finished.set()

        worker.store.start(claim_again)
        await queue.store.wait_for(finished, inf)
        return await execute(*command, **options)

    monkeypatch.setattr(queue.store, "execute", execute_after_a_new_claim)

    assert simulation.run(queue.store, queue.length) == 1


def test_a_worker_from_before_flushdb_does_not_finish_a_new_item(
    simulation: RecipeSimulation,
) -> None:
    queue = AsyncQueue(simulation.program(), key="q")
    simulation.run(queue.store, partial(queue.put, "old"))
    item = simulation.run(queue.store, queue.take)
    simulation.call("FLUSHDB")
    simulation.run(queue.store, partial(queue.put, "new"))

    assert not simulation.run(queue.store, partial(queue.done, item))

    assert simulation.run(queue.store, partial(queue.take, timeout_seconds=0)).text == "new"
