"""Atomic functions: what a function sees, what is written, and how calls share a commit."""

import asyncio
import contextvars
import inspect
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import uuid4

import pydantic
import pytest
from tests.client.cluster import LOSE, A, B, SocketCluster
from tests.client.test_coalescing import ADDRESSES, run

from multipaxos import (
    CommandError,
    RefusedError,
    ReplicatedDict,
    UnknownOutcomeError,
    Value,
    connect,
)
from multipaxos.chain.links import Refused
from multipaxos.client.atomic import requests
from multipaxos.client.atomic.run import Write
from multipaxos.recipes import Counter


@dataclass
class Booking:
    """A value whose last default differs each time."""

    who: str
    price: Decimal = Decimal(0)
    code: str = field(default_factory=lambda: uuid4().hex, compare=False)


class Model(pydantic.BaseModel):
    """A strict model with an alias."""

    model_config = pydantic.ConfigDict(strict=True)
    who: str
    price: Decimal = pydantic.Field(Decimal(0), alias="Price")


class Secret(pydantic.BaseModel):
    """A model that hides its value in JSON."""

    word: pydantic.SecretStr


@pydantic.dataclasses.dataclass
class Account:
    """A dataclass whose constraint only pydantic knows."""

    balance: int = pydantic.Field(ge=0, alias="Balance")


def sent(cluster: SocketCluster, name: str) -> list[list[str]]:
    """Return the requests that begin with *name*."""
    return [words for words in cluster.servers[A].proposals() if words[3] == name]


def adder(store: Any) -> Callable[..., Any]:
    """Return an atomic function that adds 1 to a key, calls *then*, and returns the sum."""
    counts = ReplicatedDict(store, "", type=int)

    def add(key: str, then: Callable[[], object] = int) -> int:
        counts[key] = counts.get(key, 0) + 1
        then()
        return counts[key]

    return store.atomic(add)


@pytest.mark.parametrize(
    "kind, value",
    [
        (Booking, Booking("Zoë", Decimal("12.50"))),
        (Model, Model(who="Ada", Price=Decimal("1.10"))),
        (dict[int, list[Model]], {1: [Model(who="Ada")]}),
        (Secret | Model, Model(who="Ada")),
        (list[Account], [Account(Balance=1)]),
        (bytes, bytes(range(256))),
        (tuple[int, set[str]], (2**70, {"a"})),
        (int | None, None),
    ],
)
def test_values_come_back_as_they_were(store: Value, kind: Any, value: Any) -> None:
    """That holds within a function and outside."""
    values = ReplicatedDict(store, type=kind)

    values["k"] = value

    assert store.atomic(values.copy)() == values.copy() == {"k": value}
    assert [values["k"], values.pop("k"), len(values)] == [value, value, 0]


@pytest.mark.parametrize("kind", [Booking, Model])
def test_a_misfit_is_named_and_stays(store: Value, kind: type) -> None:
    """No misfit is stored either."""
    seats = ReplicatedDict(store, "seats/", type=kind)
    store.set("seats/7F", '{"who":7}')

    for use in (seats.get, seats.pop, lambda key: seats.update({key: {"who": 8}})):
        with pytest.raises(ValueError, match=r"(?s)'seats/7F'.*who"):
            use("7F")

    assert store.get("seats/7F") == '{"who":7}'


def test_a_value_that_json_cannot_keep_gets_a_warning(store: Value) -> None:
    """JSON has no tuples."""
    with pytest.warns(UserWarning, match="another value"):
        ReplicatedDict(store, type=list[Any])["k"] = [(1, 2)]


def test_a_secret_is_not_replaced_by_asterisks(store: Value) -> None:
    """Pydantic would write it so."""
    store.set("k", text := '[{"word":"sesame"}]')
    rows = ReplicatedDict(store, "", type=list[Secret])

    with pytest.raises(ValueError, match="'k' has a secret"):
        store.atomic(lambda: rows["k"].append(Secret(word="")))()

    assert store.get("k") == text


def test_changes_in_place_are_written_once(store: Value) -> None:
    """Each run has its own copy of an argument, and a value that is read twice is one object."""
    seats, plain = ReplicatedDict(store, "seats/", type=Booking), ReplicatedDict(store)

    @store.atomic
    def book(booking: Booking) -> None:
        seats["a"] = booking
        seats["a"].price += 1
        booking.price += 1
        plain.setdefault("log", []).append(booking.who)
        assert plain["log"] is plain["log"]

    book(booking := Booking("Ada"))
    book(booking=booking)

    assert (seats["a"].price, booking.price, plain["log"]) == (2, 0, ["Ada", "Ada"])


def test_an_exception_arrives_as_it_is_and_nothing_is_written(store: Value) -> None:
    """That includes the writes of a nested call."""
    add, error = adder(store), StopIteration()

    def fail() -> None:
        assert add("a") == 2
        raise error

    with pytest.raises(StopIteration) as raised:
        add("a", fail)

    assert (raised.value, store.size()) == (error, 0)


def test_a_swallowed_restart_is_not_committed(store: Value) -> None:
    """The function runs again all the same."""
    counts = ReplicatedDict(store, type=int)
    counts["a"] = 5

    @store.atomic
    def copy() -> None:
        counts["b"] = 0
        with suppress(BaseException):
            counts["b"] = counts["a"]

    copy()

    assert counts["b"] == 5


def test_a_thousand_keys_take_one_read(store: Value, cluster: SocketCluster) -> None:
    """A reader commits nothing."""
    counts = ReplicatedDict(store, "", type=int)
    store.set("999", 1)

    assert counts.get_many(*map(str, range(1000))) == [None] * 999 + [1]
    assert (len(sent(cluster, "MULTIPAXOS")), sent(cluster, "TRANSACTION")) == (1, [])


def test_a_function_may_make_up_a_key(store: Value) -> None:
    """Only the key of its last run is written."""
    seats = ReplicatedDict(store, type=Booking)

    store.atomic(lambda: seats.update({uuid4().hex: Booking("Ada")}))()

    assert len(seats) == 1


def test_a_function_that_never_gets_ready_runs_out_of_time(store: Value) -> None:
    """The error says what to change."""
    seats, ticks = ReplicatedDict(store, type=Booking), iter(range(10**6))
    store._runner._now = lambda: next(ticks)  # noqa: SLF001 - its clock

    with pytest.raises(RefusedError, match=r"wrote nothing.*random key"):
        store.atomic(lambda: uuid4().hex in seats)()


def test_a_long_value_is_checked_without_sending_it(store: Value, cluster: SocketCluster) -> None:
    """A change to it still makes the function run again."""
    texts = ReplicatedDict(store, "", type=str)
    texts["long"] = "é" * 9000

    @store.atomic
    def copy() -> None:
        texts["first"] = texts["long"][0]
        cluster.someone_does("SET", "long", f'"{"ü" * 9000}"')

    copy()

    assert texts["first"] == "ü"
    assert len(str(sent(cluster, "TRANSACTION")[-1])) < 1000


def test_a_commit_whose_answer_is_lost_counts_once(store: Value, cluster: SocketCluster) -> None:
    """If no server can tell its outcome, the function does not run again."""
    add = adder(store)
    cluster.servers[A].plans += [b"", LOSE]
    cluster.servers[B].plans += [b"", b"", b"-UNKNOWN:FORGOTTEN too late\r\n"]

    assert add("n") == 1
    with pytest.raises(UnknownOutcomeError):
        add("n")
    assert store.get("n") == "1"


def test_a_call_that_loses_every_race_gets_its_turn(store: Value, cluster: SocketCluster) -> None:
    """Its rival commits during each of its runs. No claim is left behind."""
    wins = iter(range(100, 200))

    def rival() -> None:
        cluster.someone_does(*requests.commit({}, [Write("n", str(next(wins)))], ()))

    assert adder(store)("n", rival) > 100
    assert store.keys() == ["n"]


def test_a_call_whose_key_keeps_moving_gets_its_turn(store: Value, cluster: SocketCluster) -> None:
    """Which key it needs depends on a value that changes after each read."""
    counts, wins = ReplicatedDict(store, "", type=int), iter(range(100, 200))

    @store.atomic
    def follow() -> None:
        key = str(counts.get("n"))
        cluster.someone_does(*requests.commit({}, [Write("n", str(next(wins)))], ()))
        counts.setdefault(key, 1)

    follow()

    assert store.keys() == [store.get("n"), "n"]


def test_threads_on_one_key_lose_no_update(store: Value) -> None:
    """Each gets another sum."""
    with ThreadPoolExecutor(20) as threads:
        assert sorted(threads.map(adder(store), "n" * 60)) == [*range(1, 61)]


def test_what_cannot_be_atomic_is_refused(store: Value, cluster: SocketCluster) -> None:
    """Nothing is written."""
    counts, add = ReplicatedDict(store, type=int), adder(store)
    with connect(ADDRESSES, open_socket=cluster.connect) as other:
        for mistake, said in (
            (lambda: store.get("a"), "only through a ReplicatedDict"),
            (Counter(store, key="c").add, "only through a ReplicatedDict"),
            (lambda: ReplicatedDict(other).get("a"), "another store"),
            (lambda: adder(other)("a"), "another store"),
            (lambda: len(counts), "cannot list or count"),
            (counts.clear, "cannot clear"),
            (lambda: store.atomic(asyncio.sleep), "plain def"),
        ):
            with pytest.raises(TypeError, match=said):
                add("n", mistake)

    assert store.size() == 0


def test_a_thousand_tasks_share_a_few_commits() -> None:
    """Each function sees its own caller's context."""
    caller = contextvars.ContextVar[int]("caller")

    async def main(cluster: SocketCluster, store: Any) -> None:
        add = adder(store)
        both = store.atomic(lambda: (add("n"), caller.get()))

        async def call(number: int) -> None:
            caller.set(number)
            assert await both() == (number + 1, number)

        await asyncio.gather(*map(call, range(1000)))
        assert len(sent(cluster, "TRANSACTION")) < 10

    run(main, timeout_seconds=200)


def test_one_callers_trouble_fails_no_other() -> None:
    """Its key is a list or too long, it raises, it forgets to await, or it is cancelled."""

    async def main(_: SocketCluster, store: Any) -> None:
        add = adder(store)
        await store.call("RPUSH", "list", "a")
        extras = [lambda: add("list"), lambda: add("k" * 5000), lambda: 1 / 0, store.size, int]
        tasks = [asyncio.create_task(add("n", then)) for one in extras for then in (one, int)]
        await asyncio.sleep(0)
        tasks[-2].cancel()

        results = await asyncio.gather(*tasks, return_exceptions=True)

        kinds = [CommandError, CommandError, ZeroDivisionError, TypeError, asyncio.CancelledError]
        assert [*map(type, results[::2])] == kinds
        assert str(results[0]).startswith("WRONGTYPE")
        assert (sorted(results[1::2]), await store.get("n")) == ([1, 2, 3, 4, 5], "5")
        assert inspect.iscoroutinefunction(store.execute)

    run(main, timeout_seconds=200)


def test_a_result_that_rests_on_a_refused_write_is_not_given() -> None:
    """The reader runs again without that write."""

    async def main(cluster: SocketCluster, store: Any) -> None:
        read = store.atomic(ReplicatedDict(store, "", type=int).get)
        cluster.servers[A].plans += [b"", b"-NOPERM no\r\n"] * 2

        wrote, found = await asyncio.gather(adder(store)("n"), read("n"), return_exceptions=True)

        assert (type(wrote), found) == (RefusedError, None)

    run(main, timeout_seconds=200)


def test_a_hopeless_call_holds_up_no_other() -> None:
    """Plain writes ignore claims, so this call loses until they stop."""

    async def main(cluster: SocketCluster, store: Any) -> None:
        add = adder(store)
        quiet = asyncio.create_task(add("quiet"))

        await add("n", lambda: quiet.done() or cluster.someone_does("INCR", "n"))

        assert await quiet == 1

    run(main, timeout_seconds=200)


def test_a_task_lists_large_dicts_at_one_moment() -> None:
    """Outside a function, its dicts say what to do."""

    async def main(_: SocketCluster, store: Any) -> None:
        a, b = (ReplicatedDict(store, prefix, type=str) for prefix in "ab")
        await store.atomic(lambda: (a.update(x="x" * 100_000), b.update(y="y")))()

        assert await store.atomic(lambda: (b["y"], a.keys(), len(b)))() == ("y", {"x"}, 1)
        with pytest.raises(TypeError, match=r"store\.atomic"):
            a["x"] = ""

    run(main, timeout_seconds=200)


def test_an_argument_is_not_used_up_by_the_first_run(store: Value) -> None:
    """A container is copied, and an iterator is refused."""
    counts = ReplicatedDict(store, "counts/", type=int)

    @store.atomic
    def drain(keys: Any) -> None:
        while keys:
            counts[key] = counts.get(key := keys.pop(), 0) + 1

    drain(deque("ab"))

    assert counts.copy() == {"a": 1, "b": 1}
    for keys in (iter("ab"), {"keys": iter("ab")}):
        with pytest.raises(TypeError, match="not an iterator"):
            drain(keys)


def test_a_change_that_json_hides_gets_a_warning(store: Value) -> None:
    """Reading such a value gets none."""
    secrets = ReplicatedDict(store, "secrets/", type=Secret)
    store.set("secrets/a", '{"word":"old"}')
    store.atomic(lambda: secrets["a"])()

    with pytest.warns(UserWarning, match="'secrets/a' is lost"):
        store.atomic(lambda: setattr(secrets["a"], "word", pydantic.SecretStr("new")))()


@pytest.mark.parametrize("odd", [Path("a"), {(1, 2): 3}, Secret(word="x"), object(), print])
def test_an_argument_is_copied_whatever_else_it_holds(store: Value, odd: object) -> None:
    """Otherwise each run would change it again. What is not data stays the same object."""
    fees, connection = ReplicatedDict(store, "", type=int), object()
    fees.update(shipping=5, handling=1)

    @store.atomic
    def charge(order: dict[str, Any], same: object) -> int:
        assert (order["via"], order["odd"]) == (connection, odd)
        assert same is order
        order["price"] += fees["shipping"]
        order["price"] += fees["handling"]
        return order["price"]

    for via in (connection, None):
        order = {"price": 100, "odd": odd, "via": (connection := via)}
        assert (charge(order, order), order["price"]) == (106, 100)


def test_pydantic_checks_its_own_constraints(store: Value) -> None:
    """That holds outside a model too."""
    accounts = ReplicatedDict(store, "accounts/", type=Account)
    counts = ReplicatedDict(store, "counts/", type=list[pydantic.NonNegativeInt])
    accounts["a"] = Account(Balance=1)

    with pytest.raises(ValueError, match=r"(?s)'accounts/a'.*Balance"):
        store.atomic(lambda: setattr(accounts["a"], "balance", -9))()
    with pytest.raises(ValueError, match="'counts/a' does not fit"):
        counts["a"] = [-1]

    assert store.get_prefix("") == {"accounts/a": '{"Balance":1}'}


@pytest.mark.slow
def test_a_loser_learns_why_it_got_no_turn(store: Value, cluster: SocketCluster) -> None:
    """Its user may only read the key that others keep writing."""
    ticks, wins, execute = iter(range(10**6)), iter(range(10**6)), store.execute
    store._runner._now = lambda: next(ticks)  # noqa: SLF001 - its clock
    store.execute = lambda *words, **options: (
        Refused(reason="NOPERM no") if "SADD" in words else execute(*words, **options)
    )

    with pytest.raises(RefusedError, match=r"others keep writing.*make them wait.*NOPERM"):
        adder(store)("n", lambda: cluster.someone_does("SET", "n", str(next(wins))))
