"""Tests of the functions that share a queue."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import NotRequired, TypedDict, Unpack
from unittest.mock import Mock

import pytest
from pydantic import BaseModel
from tests.recipes.test_queue import new_queue, put
from tests.recipes.test_queue_jobs import status

from multipaxos import Store
from multipaxos.recipes import Item, Queue
from multipaxos.recipes.queueing import outcomes

NOW = datetime(2030, 1, 1, tzinfo=UTC)
COUNTED = []


@dataclass
class Hook:
    url: str


class Price(BaseModel):
    amount: Decimal


@pytest.fixture
def jobs(simulation):
    return new_queue(simulation, retry_seconds=0)


def put_call(simulation, queue, task, *arguments, **keywords):
    return simulation.run(queue.store, partial(task.put, *arguments, **keywords))


def test_tasks_and_plain_items_share_a_queue_and_arguments_keep_their_types(simulation, jobs):
    calls = []

    @jobs.task
    async def deliver(hook: "Hook", /, when: datetime, *prices: Price, to="all", **sizes: set[int]):
        calls.append((hook, when, prices, to, sizes))

    @jobs.task
    def note(self, text=None):
        calls.append((self, text))

    price = Price(amount=Decimal("0.10"))
    put_call(simulation, jobs, deliver, Hook("é"), NOW, price, price, hats={1})
    put_call(simulation, jobs, note, self={"any": ["JSON"]})
    put(simulation, jobs, "plain")
    simulation.run(jobs.store, partial(note.put_many, [(1,), (2, "b")]))
    note("directly")
    jobs.start(lambda item: calls.append(item.text))
    simulation.wait(0.5)

    assert calls == [
        ("directly", None),
        (Hook("é"), NOW, (price, price), "all", {"hats": {1}}),
        ({"any": ["JSON"]}, None),
        "plain",
        (1, None),
        (2, "b"),
    ]


@pytest.mark.parametrize(
    "arguments, error, message",
    [
        ((), TypeError, "cannot be called so: missing a required argument: 'hook'"),
        ((Hook("a"), 1, 2, 3), TypeError, "too many positional arguments"),
        (("a", 1), ValueError, "'hook' does not fit Hook"),
        ((Hook("a"), "1"), ValueError, "'order' does not fit int"),
        ((Hook("a"), 1, NOW), ValueError, "'other' would come back from JSON as another value"),
        ((Hook("a"), 1, object()), (TypeError, ValueError), "argument 'other' of the task"),
    ],
)
def test_arguments_that_do_not_fit_are_refused_at_put(jobs, arguments, error, message):
    @jobs.task
    def deliver(hook: Hook, order: int, other=None): ...

    with pytest.raises(error, match=message):
        deliver.put(*arguments)


def test_a_task_has_its_own_limits_and_priority_and_can_get_its_item(simulation, jobs):
    runs = []

    @jobs.task(takes_item=True, attempts=2, priority=5)
    def flaky(item: Item, text: str):
        runs.append((text, item.attempt))
        raise OSError

    @jobs.task(time_limit_seconds=1, attempts=1)
    async def hang():
        runs.append("hang")
        await jobs.store.sleep(100)

    hung = put_call(simulation, jobs, hang)
    put_call(simulation, jobs, flaky.using(priority=-1).using(delay_seconds=0.1), "low")
    put_call(simulation, jobs, flaky, "high")
    jobs.start()
    simulation.wait(2)

    assert runs == [("high", 1), ("high", 2), "hang", ("low", 1), ("low", 2)]
    assert "time limit of 1 seconds" in status(simulation, jobs, hung).error


def test_a_name_survives_a_rename_and_a_new_parameter_gets_its_default(simulation, jobs):
    calls = []
    put_call(simulation, jobs, jobs.task(lambda order: order, name="deliver"), 17)
    newer = new_queue(simulation)

    @newer.task(name="deliver")
    def ship(order: int, express: bool = False):
        calls.append((order, express))

    newer.start()
    simulation.wait(0.5)

    assert calls == [(17, False)]


def test_an_argument_that_the_worker_does_not_know_uses_up_no_attempt(simulation, jobs):
    number = put_call(
        simulation, jobs, jobs.task(lambda order, gift: (order, gift), name="a"), 17, True
    )
    older = new_queue(simulation)
    older.task(lambda order: order, name="a")

    older.start()
    simulation.wait(0.5)

    found = status(simulation, jobs, number)
    assert (found.attempts, found.error.endswith("has no parameter 'gift' here")) == (0, True)


class Scope(TypedDict):
    since: datetime
    limit: "NotRequired[int]"


def count(prefix: str, hook: Hook, **scope: Unpack[Scope]) -> "Missing":  # noqa: F821
    COUNTED.append((prefix, hook, scope))


def test_a_typed_keyword_that_the_worker_does_not_know_uses_up_no_attempt(simulation, jobs):
    newer = jobs.task(lambda prefix, hook, since, new: (prefix, hook, since, new), name="count")
    number = put_call(simulation, jobs, newer, "a", {"url": "b"}, NOW.isoformat(), 1)
    older = new_queue(simulation)
    older.task(count)

    older.start()
    simulation.wait(0.5)

    assert "has no parameter 'new' here" in status(simulation, jobs, number).error


def test_a_partial_with_typed_keywords_and_an_undefined_result(simulation, jobs):
    put_call(simulation, jobs, jobs.task(partial(count, "a"), name="count"), Hook("b"), since=NOW)

    jobs.start()
    simulation.wait(0.5)

    assert COUNTED.pop() == ("a", Hook("b"), {"since": NOW})


def test_an_unknown_task_waits_for_a_worker_that_knows_it(simulation, jobs, caplog):
    attempts = []
    task = jobs.task(takes_item=True, name="os.abort")(lambda item: attempts.append(item.attempt))
    number = put_call(simulation, jobs, task)
    older = new_queue(simulation, attempts=1)
    older.start(attempts.append)
    simulation.wait(20)
    found = status(simulation, jobs, number)
    simulation.run(older.store, older.stop)

    jobs.start()
    simulation.wait(20)

    assert (found.state, found.attempts, attempts) == ("delayed", 0, [1])
    assert "this process has no task 'os.abort'" in caplog.text


def test_an_item_that_no_worker_can_start_fails_in_the_end(simulation, jobs, monkeypatch):
    monkeypatch.setattr(outcomes, "POSTPONED_SECONDS_MAX", 10)
    (number,) = put(simulation, jobs, "plain")
    jobs.task(print)

    jobs.start()
    simulation.wait(9)
    assert status(simulation, jobs, number).state == "delayed"
    simulation.wait(9)

    found = status(simulation, jobs, number)
    assert (found.state, found.attempts) == ("failed", 0)
    assert "start() was given no job" in found.error


def generator():
    yield


def wants_item(item: Item): ...


def undefined(hook: "Missing"): ...  # noqa: F821


@pytest.mark.parametrize(
    "use, error, message",
    [
        (lambda jobs: [jobs.task(lambda: None) for _ in "ab"], ValueError, "pass another name="),
        (lambda jobs: jobs.task(generator), TypeError, "cannot be the generator"),
        (lambda jobs: jobs.task("name"), TypeError, "a task must be a function"),
        (lambda jobs: jobs.task(partial(print)), TypeError, "a task's name= must be a string"),
        (lambda jobs: jobs.task(print, retries=1), TypeError, "has no option 'retries'"),
        (lambda jobs: jobs.task(print, attempts=0), ValueError, "attempts must be"),
        (lambda jobs: jobs.task(wants_item).put(1), TypeError, "pass takes_item=True"),
        (lambda jobs: jobs.task(undefined).put(1), TypeError, "'Missing' is not defined"),
        (lambda jobs: jobs.task(count).put("a", Hook("b"), priority=1), TypeError, r"using\(prio"),
        (lambda jobs: jobs.task(count).put("a", Hook("b")), TypeError, "missing .* 'since'"),
        (lambda jobs: jobs.put(jobs.task(count)), TypeError, r"as in count.put\("),
        (lambda jobs: jobs.task(print, retry_seconds=-1), ValueError, "retry_seconds must be"),
        (lambda jobs: jobs.task(print).using(unique=""), ValueError, "1 to 1000 characters"),
        (lambda jobs: jobs.task(print).using(unique=17), TypeError, "unique must be a string"),
        (lambda jobs: jobs.task(print).using(unique=1001 * "x"), ValueError, "1000 characters"),
        (lambda jobs: jobs.task(print).put_many([1]), TypeError, "a tuple of arguments"),
    ],
)
def test_a_wrong_task_is_refused(jobs, use, error, message):
    with pytest.raises(error, match=message):
        use(jobs)


def test_a_reloaded_module_may_register_its_task_again(jobs):
    assert jobs.task(undefined).name == jobs.task(undefined).name == "undefined"


def test_a_blocking_queue_refuses_an_async_task(mocked_queue):
    async def deliver(): ...

    with pytest.raises(TypeError, match="nothing would await it"):
        mocked_queue.task(deliver)


@pytest.fixture
def mocked_queue():
    return Queue(Mock(spec=Store), key="q")
