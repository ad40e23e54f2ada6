"""Tests of a queue's ``put`` inside an atomic function."""

import asyncio
from contextlib import suppress
from contextvars import ContextVar
from queue import SimpleQueue
from threading import Event

import pytest
from tests.atomic.simulated_store import Delivery, SimulatedStore, is_commit, run_in_virtual_time
from tests.client.test_coalescing import ADDRESSES

from multipaxos import CommandError, ReplicatedDict, UnknownOutcomeError, connect
from multipaxos.recipes import AsyncQueue, Queue


@pytest.fixture
def mails(store):
    return Queue(store, key="mails", type=list[int], lease_seconds=3600)


@pytest.fixture
def stock(store):
    stock = ReplicatedDict(store, "stock/", type=int)
    stock.set("hats", 5)
    return stock


def test_an_item_is_committed_once_although_the_function_runs_again(store, mails, stock):
    runs = []

    @store.atomic
    def order():
        value = [len(runs)]
        number = mails.put(value)
        value.append(99)  # The item was encoded already.
        runs.append(number)
        stock["hats"] -= 1
        return number

    number = order()

    item = mails.take(timeout_seconds=0)
    assert (len(runs), item.number, item.value) == (2, number, [1])
    assert (stock["hats"], len(mails)) == (4, 1)
    assert mails.done(item)  # Or its lease's thread would outlive the test.


def test_a_function_that_only_puts_is_committed(store, mails):
    store.atomic(lambda: [mails.put([1]), mails.put([2], delay_seconds=3600)])()

    assert len(mails) == 2


def test_many_puts_take_a_few_commands_and_keep_their_order():
    """The servers spend far more on a command than on an element."""

    async def main():
        store = SimulatedStore()
        queues = [AsyncQueue(store, key=key, type=int) for key in "ab"]

        numbers = await store.atomic(lambda: [queues[n % 2].put(n) for n in range(1000)])()

        (commit,) = store.commits
        assert [*map(commit.count, ["MSET", "ZADD", "SET"])] == [1, 2, 2]
        assert [*map(int, await store.call("ZRANGE", "b/#ready", 0, -1))] == numbers[1::2]
        assert all(number == float(number) for number in numbers)  # As JavaScript reads them.

    run_in_virtual_time(main())


def test_many_unique_texts_take_three_runs_and_equal_ones_add_one_item(store, mails):
    first = mails.put([0], unique="0")
    runs = []

    @store.atomic
    def put_all():
        runs.append(None)
        return [mails.put([n], unique=str(n % 200)) for n in range(400)]

    numbers = put_all()

    assert (len(runs), len(mails), numbers[0], numbers[:200]) == (3, 200, first, numbers[200:])


def test_a_job_sees_no_context_variable_that_an_earlier_job_has_set(mails):
    language = ContextVar("language", default="en")
    seen = SimpleQueue()
    mails.put([1])
    mails.put([2])

    mails.start(lambda _: (seen.put(language.get()), language.set("de")))

    assert [seen.get(), seen.get()] == ["en", "en"]
    mails.stop()


def test_a_function_that_raises_puts_nothing(store, mails):
    with pytest.raises(ZeroDivisionError):
        store.atomic(lambda: mails.put([1]) / 0)()

    assert len(mails) == 0


def test_an_inner_function_that_raises_after_a_put_fails_the_call(store, mails):
    inner = store.atomic(lambda: mails.put([1]) / 0)

    @store.atomic
    def outer():
        with suppress(ZeroDivisionError):
            inner()

    with pytest.raises(TypeError, match="after a write"):
        outer()
    assert len(mails) == 0


def test_a_function_that_lists_keys_cannot_put(store, mails, stock):
    with pytest.raises(TypeError, match="cannot list or count"):
        store.atomic(lambda: mails.put([len(stock)]))()


def test_a_queue_of_another_store_is_refused(store, cluster):
    with connect(ADDRESSES, open_socket=cluster.connect) as other:
        queue = Queue(other, key="mails")
        with pytest.raises(TypeError, match="another store"):
            store.atomic(lambda: queue.put("a"))()


def test_no_write_is_committed_if_the_queues_key_has_another_type(store, mails, stock):
    store.set("mails/#ready", "text")

    @store.atomic
    def order():
        stock["hats"] -= 1
        mails.put([1])

    with pytest.raises(CommandError, match="'mails/#ready' belongs to a queue"):
        order()
    assert stock["hats"] == 5


def test_a_thread_runs_the_job_and_may_stop_its_worker(store, mails):
    values = []
    has_stopped = Event()

    def job(item):
        values.append(item.value)
        mails.stop()
        has_stopped.set()

    store.atomic(lambda: [mails.put([1]), mails.put([2])])()
    mails.start(job)
    has_stopped.wait()
    mails.stop()

    assert (values, len(mails)) == ([[1]], 1)


def test_under_asyncio_each_committed_order_has_one_item_through_conflicts_and_losses():
    async def main():
        first = SimulatedStore()
        stores = [first, SimulatedStore(first.cluster, seed=1)]
        deliveries = iter([Delivery.REPLY_LOST, Delivery.REQUEST_LOST, Delivery.RESENT])
        first.delivery_for = lambda command: (
            next(deliveries, Delivery.ANSWERED) if is_commit(command) else Delivery.ANSWERED
        )

        async def order(store):
            counts = ReplicatedDict(store, "counts/", type=int)
            queue = AsyncQueue(store, key="mails", type=int)

            @store.atomic
            def place():
                counts["orders"] = counts.get("orders", 0) + 1
                assert isinstance(queue.put(counts["orders"]), int)

            for _ in range(4):
                with suppress(UnknownOutcomeError):
                    await place()

        await asyncio.gather(*map(order, stores * 3))
        count = int(await first.get("counts/orders"))
        queue = AsyncQueue(first, key="mails", type=int, lease_seconds=3600)
        items = [await queue.take(timeout_seconds=0) for _ in range(count)]
        assert sorted(item.value for item in items) == [*range(1, count + 1)]
        assert 20 < count == await queue.length() < 24

    run_in_virtual_time(main())
