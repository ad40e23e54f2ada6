"""Tests edge cases of atomic functions: a call has exactly the effect that its caller sees."""

import asyncio
import inspect
import io
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import fastapi
import msgspec
import pydantic
import pytest
from tests.atomic.simulated_store import (
    LATENCY_SECONDS,
    Delivery,
    SimulatedStore,
    is_commit,
    run_in_virtual_time,
)
from tests.atomic.test_calls import atomic_incrementer
from tests.client.fake_cluster import SocketCluster

from multipaxos import ReplicatedDict, Store, UnknownOutcomeError, recipes
from multipaxos.objects.atomic.requests import reservation_key

# -- interruptions ---------------------------------------------------------------------------------


def cancel_others(*excluded: asyncio.Task[Any]) -> None:
    """Cancel all other tasks except *excluded*, as a graceful shutdown does."""
    for task in asyncio.all_tasks() - {*excluded, asyncio.current_task()}:
        task.cancel()


def test_a_call_whose_commit_was_interrupted_never_runs_again() -> None:
    async def main() -> None:
        store = SimulatedStore()
        add = atomic_incrementer(store)
        request = asyncio.create_task(add("n"))
        await asyncio.sleep(2.5 * LATENCY_SECONDS)
        assert store.commits

        cancel_others(request)

        with pytest.raises(UnknownOutcomeError, match="interrupted by CancelledError"):
            await asyncio.wait_for(request, LATENCY_SECONDS)
        await asyncio.sleep(1)
        assert (await add("other"), await store.get("n")) == (1, "1")

    run_in_virtual_time(main())


@pytest.mark.parametrize("seconds", [0, LATENCY_SECONDS])
def test_a_call_that_has_sent_no_commit_outlives_the_stores_task(seconds: float) -> None:
    """The client's worker task is cancelled before it starts, or during its read."""

    async def main() -> None:
        request = asyncio.create_task(atomic_incrementer(SimulatedStore())("n"))
        await asyncio.sleep(seconds)

        cancel_others(request)

        assert await asyncio.wait_for(request, 0.1) == 1

    run_in_virtual_time(main())


def test_an_unexpected_error_during_a_commit_gives_an_unknown_outcome(store: Store) -> None:
    add = atomic_incrementer(store)
    execute = store.execute

    def fail_late(*command: str, **options: Any) -> Any:
        outcome = execute(*command, **options)
        if is_commit(command):
            raise OSError("too many open files")
        return outcome

    store.execute = fail_late

    with pytest.raises(UnknownOutcomeError, match="too many open files"):
        add("n")
    assert store.get("n") == "1"


def test_a_lost_reply_fails_neither_a_large_read_nor_a_large_commit() -> None:
    """The servers keep only short results for a request that is sent again."""

    async def main() -> None:
        store = SimulatedStore()
        a, b = (ReplicatedDict(store, prefix, type=str) for prefix in ("a/", "b/"))
        await store.set_many({"a/1": f'"{"x" * 100_000}"', "b/1": '""'})
        deliveries = iter([Delivery.RESENT] * 4)
        store.delivery_for = lambda _: next(deliveries, Delivery.ANSWERED)

        assert await store.atomic(lambda: (len(a), len(b)))() == (1, 1)

        store.delivery_for = lambda _: Delivery.RESENT
        assert await atomic_incrementer(store)("n") == 1
        assert await store.get("n") == "1"

    run_in_virtual_time(main())


# -- arguments and results -------------------------------------------------------------------------


@dataclass
class Cart:
    """A dataclass that holds more than its fields."""

    articles: list[str]

    def __post_init__(self) -> None:
        self.lock = threading.Lock()
        self.log = list[str]()


class ModelCart(pydantic.BaseModel):
    """A model with private attributes."""

    articles: list[str]
    _lock: Any = pydantic.PrivateAttr(default_factory=threading.Lock)


class StructCart(msgspec.Struct, gc=False):
    """A struct that the garbage collector cannot look into."""

    articles: Any


@pytest.mark.parametrize("value_type", [Cart, ModelCart, StructCart])
def test_an_argument_is_copied_although_it_holds_a_lock(store: Store, value_type: type) -> None:
    """Without a copy, the aborted attempts would empty the cart."""
    ordered = ReplicatedDict(store, "", type=int, allow_overlap=True)
    cart = value_type(articles=["lamp", "desk"])

    @store.atomic
    def check_out(carts: dict[str, Any]) -> None:
        while articles := carts["ada"].articles:
            ordered[article] = ordered.get(article := articles.pop(), 0) + 1

    check_out({"ada": cart})

    assert (ordered.copy(), cart.articles) == ({"lamp": 1, "desk": 1}, ["lamp", "desk"])


def test_an_argument_that_cannot_be_copied_is_refused(store: Store) -> None:
    class Stubborn(list[int]):
        def __reduce_ex__(self, _: object) -> Any:
            raise RuntimeError("not me")

    deep: list[Any] = []
    for _ in range(100_000):
        deep = [deep]

    for argument, message in ((Stubborn(), "not me"), (deep, "recursion|Stack overflow")):
        with pytest.raises(TypeError, match=f"cannot be copied.*({message})"):
            store.atomic(len)(argument)


def test_an_iterator_is_found_wherever_it_is_in_an_argument(store: Store) -> None:
    cycle: list[Any] = [iter("a")]
    cycle.insert(0, cycle)
    cart = Cart([])
    cart.log = iter("a")  # type: ignore[assignment]

    for argument in (cycle, {(1, 2): 3, "keys": iter("a")}, cart, StructCart(iter("a"))):
        with pytest.raises(TypeError, match="not an iterator"):
            store.atomic(bool)(argument)


async def stream() -> Any:
    yield 1


@pytest.mark.parametrize(
    "lazy",
    [
        lambda d: map(d.get, "ab"),
        lambda d: filter(d.get, "ab"),
        lambda d: (1, {"lines": (d[key] for key in "ab")}),
        lambda d: Cart(zip("ab", map(d.get, "ab"), strict=True)),  # type: ignore[arg-type]
        lambda d: {"lines": map(d.get, "ab")}.values(),
        lambda _: stream(),
    ],
)
def test_a_lazy_result_is_refused(store: Store, lazy: Callable[[Any], object]) -> None:
    """A lazy result would read the dict after the transaction has ended."""
    counts = ReplicatedDict(store, "dict/", type=int)

    with pytest.raises(TypeError, match="cannot return a lazy"):
        store.atomic(lambda: (counts.update(a=1), lazy(counts)))()

    assert store.size() == 0


def test_a_buffer_is_no_lazy_result_but_a_coroutine_is(store: Store) -> None:
    """A file is an iterator too."""
    assert store.atomic(lambda: io.StringIO("report"))().read() == "report"
    with pytest.raises(TypeError, match="plain def"):
        store.atomic(lambda: [asyncio.sleep(0)])()


# -- code that runs indirectly ---------------------------------------------------------------------


def test_an_asyncio_recipe_is_refused_within_a_function() -> None:
    async def main() -> None:
        store = SimulatedStore()
        refused = []
        options = {"AsyncSemaphore": {"permits": 1}, "AsyncBarrier": {"parties": 1}}
        options["AsyncSchedule"] = {"every_seconds": 1}
        instances = [recipes.AsyncSession(store), recipes.AsyncConfiguration(store, "", json=False)]
        names = {name for name in recipes.__all__ if name.startswith("Async")}
        names -= {type(recipe).__name__ for recipe in instances}
        instances += [
            getattr(recipes, name)(store, key="k", **options.get(name, {})) for name in names
        ]

        for recipe in instances:
            for name, _ in inspect.getmembers(type(recipe), inspect.iscoroutinefunction):
                if not name.startswith("_"):
                    method = getattr(recipe, name)
                    assert inspect.iscoroutinefunction(method)
                    with pytest.raises(TypeError, match="only through a ReplicatedDict"):
                        await atomic_incrementer(store)("n", partial(lambda call: call(), method))
                    refused.append(name)

        assert {"take", "acquire", "campaign", "add", "hold"} <= {*refused}
        assert store.commits == []

    run_in_virtual_time(main())


def test_a_task_that_a_function_has_started_is_not_within_it() -> None:
    """The task inherits the function's context variables, but runs after the call."""

    async def main() -> None:
        store = SimulatedStore()
        add = atomic_incrementer(store)

        async def later() -> object:
            return await add("n"), await store.get("n")

        task = await store.atomic(lambda: asyncio.create_task(later()))()

        assert await task == (1, "1")

    run_in_virtual_time(main())


def test_what_a_validator_reads_is_part_of_the_call(store: Store, cluster: SocketCluster) -> None:
    """The customer is deleted after the validator has seen it."""
    customers = ReplicatedDict(store, "customers/", type=str)
    is_raced = [False]
    customers.set("ada", "Ada")

    @dataclass
    class Order:
        customer: str
        lines: list[str] = field(default_factory=list)

        def __post_init__(self) -> None:
            if customers.get(self.customer) is None:
                raise ValueError("no such customer")
            if is_raced[0]:
                cluster.run_as_other_client("DEL", "customers/ada")

    orders = ReplicatedDict(store, "orders/", type=Order)
    order = Order("ada")
    orders.set("1", order)
    store.atomic(lambda: orders["1"].lines.append("lamp"))()
    is_raced[0] = True

    with pytest.raises(ValueError, match="no such customer"):
        orders.set("2", order)

    assert store.get_prefix("orders/") == {"orders/1": '{"customer":"ada","lines":["lamp"]}'}


def test_a_validator_cannot_write(store: Store) -> None:
    """Validators run after the atomic function has returned."""
    log = ReplicatedDict(store, "log/", type=str)

    class Noisy(pydantic.BaseModel):
        @pydantic.model_validator(mode="after")
        def note(self) -> Any:
            log["last"] = "validated"
            return self

    with pytest.raises((TypeError, ValueError), match="may read a dict, but not write"):
        ReplicatedDict(store, "dict/", type=Noisy).set("a", Noisy.model_construct())


def test_frameworks_take_an_atomic_function_for_a_coroutine_function() -> None:
    async def main() -> None:
        store = SimulatedStore()
        tasks = fastapi.BackgroundTasks()
        app = fastapi.FastAPI()
        counts = ReplicatedDict(store, "", type=int, allow_overlap=True)

        class Site:
            @store.atomic
            def count(self, page: str) -> int:
                """Count a visit."""
                counts[page] = counts.get(page, 0) + 1
                return counts[page]

        count = Site().count
        tasks.add_task(count, "home")
        await tasks()
        app.post("/{page}")(count)

        assert all(map(inspect.iscoroutinefunction, (count, Site.count, partial(count, "a"))))
        assert (count.__name__, count.__doc__) == ("count", "Count a visit.")
        assert app.openapi()["paths"]["/{page}"]["post"]["parameters"][0]["name"] == "page"
        assert await store.atomic(partial(count, "home"))() == 2
        assert await Site.count.func(Site(), "home") == 3
        with pytest.raises(TypeError, match="plain def"):
            store.atomic(partial(asyncio.sleep, 0))

    run_in_virtual_time(main())


# -- watchers --------------------------------------------------------------------------------------


def test_a_watcher_sees_the_writes_of_each_call_in_a_shared_commit() -> None:
    async def main() -> None:
        store = SimulatedStore()
        orders = ReplicatedDict(store, "", type=str, allow_overlap=True)

        @store.atomic
        def mark(state: str | None) -> None:
            orders["17"] = f"after {orders.get('17')}"
            orders.update({"17": state}) if state else orders.pop("17")

        await asyncio.gather(*map(mark, ("paid", "shipped", None)))

        seen = [change for _, change in store.cluster.changes()]
        assert seen == [("17", '"paid"'), ("17", '"shipped"'), ("17", None)]
        assert len(store.commits) == 1

    run_in_virtual_time(main())


# -- keys that look like reservations --------------------------------------------------------------


@pytest.mark.parametrize("value_type", [None, int])
def test_a_dict_refuses_to_write_a_reservation_key(store: Store, value_type: Any) -> None:
    """An earlier release may have stored such a key, so reading and deleting it still work."""
    scores = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    key = reservation_key("ada")
    store.set(key, "1")

    for write in (scores.set, scores.setdefault, lambda k, v: scores.update({k: v})):
        with pytest.raises(ValueError, match="is reserved"):
            write(key, 2)

    assert (scores[key], scores.pop(key), store.size()) == (1, 1, 0)


@pytest.mark.parametrize(
    "setup_command", [("SET", "1"), ("SET", "1", "EX", "9999"), ("SADD", "1"), ("RPUSH", "1")]
)
def test_an_ordinary_key_named_like_a_reservation_blocks_no_call(
    setup_command: tuple[str, ...],
) -> None:
    async def main() -> None:
        store = SimulatedStore()
        add = atomic_incrementer(store)
        competing_values = iter(range(8))
        await store.set("n", "0")
        await store.call(setup_command[0], reservation_key("n"), *setup_command[1:])

        def competing_write() -> None:
            if (number := next(competing_values, None)) is not None:
                store.cluster.run_as_other_client("SET", "n", str(10 * number))

        assert (await add("n"), await add("n", competing_write)) == (1, 71)
        assert await store.exists(reservation_key("n"))

    run_in_virtual_time(main())


# -- expiry ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("value_type", [None, list[int]])
def test_an_expiry_is_part_of_the_commit(
    store: Store, cluster: SocketCluster, value_type: Any
) -> None:
    values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    store.set_many({"changed": "[]", "same": "[ 1 ]", "assigned": "[]"})
    store.set("kept", "[]", expires_seconds=9)
    links = len(cluster.links)

    @store.atomic
    def change() -> list[bool]:
        values["new"] = []
        results = [values.expire(key, 60) for key in ("new", "changed", "same", "assigned", "none")]
        values["changed"].append(1)
        values["assigned"] = [2]
        return [*results, values.expire("kept", None)]

    assert change() == [True, True, True, True, False, True]
    assert sum(map(bool, cluster.links[links:])) == 1
    ttls = [*map(store.seconds_left, ("new", "changed", "same", "assigned", "none", "kept"))]
    assert ttls == [60, 60, 60, 60, None, float("inf")]
    assert store.get_many("changed", "same") == ["[1]", "[ 1 ]"]


def test_expire_works_outside_a_function_and_refuses_invalid_ttls(store: Store) -> None:
    values = ReplicatedDict(store, "", type=int, allow_overlap=True)
    values.set("k", 1)

    with pytest.raises(ZeroDivisionError):
        store.atomic(lambda: values.expire("k", 5) / 0)()
    for seconds in (0, -1, float("nan"), float("inf"), 1e18):
        with pytest.raises(ValueError, match="time to live"):
            store.atomic(values.expire)("k", seconds)

    assert (store.seconds_left("k"), values.expire("k", None)) == (float("inf"), True)
    assert (values.expire("k", 0.5), store.seconds_left("k")) == (True, 0.5)
    assert (values.expire("none", 1), values.expire("none", None)) == (False, False)
    assert store.atomic(values.expire)("k", 10**10)
    assert store.seconds_left("k") == 10**10
