"""Tests what an atomic function reads and writes, and how concurrent calls share a commit."""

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
from tests.client.fake_cluster import LOSE_REPLY, A, B, SocketCluster
from tests.client.test_coalescing import ADDRESSES, run_with_cluster

from multipaxos import (
    CommandError,
    RefusedError,
    ReplicatedDict,
    Store,
    UnknownOutcomeError,
    connect,
)
from multipaxos.chain.links import Refused
from multipaxos.objects.atomic import requests
from multipaxos.objects.atomic.attempt import BufferedWrite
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


def sent_requests(cluster: SocketCluster, name: str) -> list[list[str]]:
    """Return the requests that begin with *name*."""
    # The command follows the client id, the sequence number and a link number.
    return [command for command in cluster.servers[A].received_proposals() if command[3] == name]


def atomic_incrementer(store: Any) -> Callable[..., Any]:
    """Return an atomic function that increments a key, runs a callback, and returns the count."""
    counts = ReplicatedDict(store, "", type=int, allow_overlap=True)

    def add(key: str, callback: Callable[[], object] = int) -> int:
        counts[key] = counts.get(key, 0) + 1
        callback()
        return counts[key]

    return store.atomic(add)


@pytest.mark.parametrize(
    "value_type, value",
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
def test_typed_values_round_trip(store: Store, value_type: Any, value: Any) -> None:
    values = ReplicatedDict(store, "dict/", type=value_type)

    values.set("k", value)

    assert store.atomic(values.copy)() == values.copy() == {"k": value}
    assert [values.get("k"), values.pop("k"), len(values)] == [value, value, 0]


@pytest.mark.parametrize("value_type", [Booking, Model])
def test_a_value_of_the_wrong_type_raises_and_is_left_unchanged(
    store: Store, value_type: type
) -> None:
    seats = ReplicatedDict(store, "seats/", type=value_type)
    store.set("seats/7F", '{"who":7}')

    for use in (seats.get, seats.pop, lambda key: seats.update({key: {"who": 8}})):
        with pytest.raises(ValueError, match=r"(?s)'seats/7F'.*who"):
            use("7F")

    assert store.get("seats/7F") == '{"who":7}'


def test_a_secret_is_not_replaced_by_asterisks(store: Store) -> None:
    """Pydantic serializes a SecretStr as asterisks."""
    store.set("k", text := '[{"word":"sesame"}]')
    rows = ReplicatedDict(store, "", type=list[Secret], allow_overlap=True)

    with pytest.raises(ValueError, match="'k' has a secret"):
        store.atomic(lambda: rows["k"].append(Secret(word="")))()

    assert store.get("k") == text


def test_changes_in_place_are_written_once(store: Store) -> None:
    """Each attempt copies the arguments, and reading a key twice returns the same object."""
    seats = ReplicatedDict(store, "seats/", type=Booking)
    untyped = ReplicatedDict(store, "dict/")

    @store.atomic
    def book(booking: Booking) -> None:
        seats["a"] = booking
        seats["a"].price += 1
        booking.price += 1
        untyped.setdefault("log", []).append(booking.who)
        assert untyped["log"] is untyped["log"]

    book(booking := Booking("Ada"))
    book(booking=booking)

    assert (seats.get("a").price, booking.price, untyped.get("log")) == (2, 0, ["Ada", "Ada"])


def test_an_exception_arrives_as_it_is_and_nothing_is_written(store: Store) -> None:
    add = atomic_incrementer(store)
    error = StopIteration()

    def fail() -> None:
        assert add("a") == 2
        raise error

    with pytest.raises(StopIteration) as raised:
        add("a", fail)

    assert (raised.value, store.size()) == (error, 0)


def test_an_attempt_that_swallows_the_retry_exception_is_not_committed(store: Store) -> None:
    counts = ReplicatedDict(store, "dict/", type=int)
    counts.set("a", 5)

    @store.atomic
    def copy() -> None:
        counts["b"] = 0
        with suppress(BaseException):
            counts["b"] = counts["a"]

    copy()

    assert counts["b"] == 5


def test_a_thousand_keys_take_one_read(store: Store, cluster: SocketCluster) -> None:
    counts = ReplicatedDict(store, "", type=int, allow_overlap=True)
    store.set("999", 1)

    assert counts.get_many(*map(str, range(1000))) == [None] * 999 + [1]
    # The batched read is a MULTIPAXOS subcommand, and a commit is a TRANSACTION.
    assert len(sent_requests(cluster, "MULTIPAXOS")) == 1
    assert sent_requests(cluster, "TRANSACTION") == []


def test_a_random_key_is_written_only_by_the_last_attempt(store: Store) -> None:
    seats = ReplicatedDict(store, "dict/", type=Booking)

    store.atomic(lambda: seats.update({uuid4().hex: Booking("Ada")}))()

    assert len(seats) == 1


def test_a_function_that_reads_a_new_key_in_each_attempt_times_out(store: Store) -> None:
    seats = ReplicatedDict(store, "dict/", type=Booking)
    ticks = iter(range(10**6))
    store._atomic_runner._now = lambda: next(ticks)  # noqa: SLF001 - its clock

    with pytest.raises(RefusedError, match=r"wrote nothing.*random key"):
        store.atomic(lambda: uuid4().hex in seats)()


def test_a_long_value_is_checked_without_sending_it(store: Store, cluster: SocketCluster) -> None:
    texts = ReplicatedDict(store, "", type=str, allow_overlap=True)
    texts.set("long", "é" * 9000)

    @store.atomic
    def copy() -> None:
        texts["first"] = texts["long"][0]
        cluster.run_as_other_client("SET", "long", f'"{"ü" * 9000}"')

    copy()

    assert texts["first"] == "ü"
    assert len(str(sent_requests(cluster, "TRANSACTION")[-1])) < 1000


def test_a_commit_whose_reply_is_lost_is_applied_at_most_once(
    store: Store, cluster: SocketCluster
) -> None:
    add = atomic_incrementer(store)
    # b"" is a normal reply. FORGOTTEN means that the server can no longer deduplicate the retry.
    cluster.servers[A].scripted_replies += [b"", LOSE_REPLY]
    cluster.servers[B].scripted_replies += [b"", b"", b"-UNKNOWN:FORGOTTEN too late\r\n"]

    assert add("n") == 1
    with pytest.raises(UnknownOutcomeError):
        add("n")
    assert store.get("n") == "1"


def test_a_call_that_loses_every_race_eventually_commits(
    store: Store, cluster: SocketCluster
) -> None:
    competing_values = iter(range(100, 200))

    def competing_write() -> None:
        cluster.run_as_other_client(
            *requests.commit_command({}, [BufferedWrite("n", str(next(competing_values)))], ())
        )

    assert atomic_incrementer(store)("n", competing_write) > 100
    assert store.keys() == ["n"]


def test_a_call_whose_read_set_keeps_changing_eventually_commits(
    store: Store, cluster: SocketCluster
) -> None:
    counts = ReplicatedDict(store, "", type=int, allow_overlap=True)
    competing_values = iter(range(100, 200))

    @store.atomic
    def follow() -> None:
        key = str(counts.get("n"))
        cluster.run_as_other_client(
            *requests.commit_command({}, [BufferedWrite("n", str(next(competing_values)))], ())
        )
        counts.setdefault(key, 1)

    follow()

    assert store.keys() == [store.get("n"), "n"]


def test_threads_on_one_key_lose_no_update(store: Store) -> None:
    with ThreadPoolExecutor(20) as threads:
        assert sorted(threads.map(atomic_incrementer(store), "n" * 60)) == [*range(1, 61)]


def test_what_cannot_be_atomic_is_refused(store: Store, cluster: SocketCluster) -> None:
    counts = ReplicatedDict(store, "dict/", type=int)
    add = atomic_incrementer(store)
    with connect(ADDRESSES, open_socket=cluster.connect) as other:
        for forbidden_call, message in (
            (lambda: store.get("a"), "only through a ReplicatedDict"),
            (Counter(store, key="c").add, "only through a ReplicatedDict"),
            (lambda: ReplicatedDict(other, "dict/").get("a"), "another store"),
            (lambda: atomic_incrementer(other)("a"), "another store"),
            (lambda: len(counts), "cannot list or count"),
            (counts.clear, "cannot clear"),
            (lambda: store.atomic(asyncio.sleep), "plain def"),
        ):
            with pytest.raises(TypeError, match=message):
                add("n", forbidden_call)

    assert store.size() == 0


def test_a_thousand_tasks_share_a_few_commits() -> None:
    caller = contextvars.ContextVar[int]("caller")

    async def main(cluster: SocketCluster, store: Any) -> None:
        add = atomic_incrementer(store)
        both = store.atomic(lambda: (add("n"), caller.get()))

        async def call(number: int) -> None:
            caller.set(number)
            assert await both() == (number + 1, number)

        await asyncio.gather(*map(call, range(1000)))
        assert len(sent_requests(cluster, "TRANSACTION")) < 10

    run_with_cluster(main, timeout_seconds=200)


def test_one_callers_failure_does_not_fail_the_others() -> None:
    async def main(_: SocketCluster, store: Any) -> None:
        add = atomic_incrementer(store)
        await store.call("RPUSH", "list", "a")
        extras = [lambda: add("list"), lambda: add("k" * 5000), lambda: 1 / 0, store.size, int]
        tasks = [
            asyncio.create_task(add("n", callback)) for extra in extras for callback in (extra, int)
        ]
        await asyncio.sleep(0)
        tasks[-2].cancel()

        results = await asyncio.gather(*tasks, return_exceptions=True)

        kinds = [CommandError, CommandError, ZeroDivisionError, TypeError, asyncio.CancelledError]
        assert [*map(type, results[::2])] == kinds
        assert str(results[0]).startswith("WRONGTYPE")
        assert (sorted(results[1::2]), await store.get("n")) == ([1, 2, 3, 4, 5], "5")
        assert inspect.iscoroutinefunction(store.execute)

    run_with_cluster(main, timeout_seconds=200)


def test_a_result_that_depends_on_a_refused_write_is_not_returned() -> None:
    async def main(cluster: SocketCluster, store: Any) -> None:
        read = store.atomic(ReplicatedDict(store, "", type=int, allow_overlap=True).get)
        cluster.servers[A].scripted_replies += [b"", b"-NOPERM no\r\n"] * 2

        write_result, read_result = await asyncio.gather(
            atomic_incrementer(store)("n"), read("n"), return_exceptions=True
        )

        assert (type(write_result), read_result) == (RefusedError, None)

    run_with_cluster(main, timeout_seconds=200)


def test_a_call_that_always_conflicts_blocks_no_other() -> None:
    """Plain writes ignore reservations, so the call on ``n`` conflicts until they stop."""

    async def main(cluster: SocketCluster, store: Any) -> None:
        add = atomic_incrementer(store)
        quiet = asyncio.create_task(add("quiet"))

        await add("n", lambda: quiet.done() or cluster.run_as_other_client("INCR", "n"))

        assert await quiet == 1

    run_with_cluster(main, timeout_seconds=200)


def test_an_asyncio_function_lists_large_dicts_from_one_snapshot() -> None:
    async def main(_: SocketCluster, store: Any) -> None:
        a, b = (ReplicatedDict(store, prefix, type=str) for prefix in ("a/", "b/"))
        await store.atomic(lambda: (a.update(x="x" * 100_000), b.update(y="y")))()

        assert await store.atomic(lambda: (b["y"], a.keys(), len(b)))() == ("y", {"x"}, 1)
        with pytest.raises(TypeError, match=r"store\.atomic"):
            a["x"] = ""

    run_with_cluster(main, timeout_seconds=200)


def test_an_argument_is_not_consumed_by_the_first_attempt(store: Store) -> None:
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


def test_a_change_that_json_hides_is_refused(store: Store) -> None:
    secrets = ReplicatedDict(store, "secrets/", type=Secret)
    store.set("secrets/a", '{"word":"old"}')
    store.atomic(lambda: secrets["a"])()

    with pytest.raises(ValueError, match="'secrets/a' has a secret"):
        store.atomic(lambda: setattr(secrets["a"], "word", pydantic.SecretStr("new")))()


@pytest.mark.parametrize("odd", [Path("a"), {(1, 2): 3}, Secret(word="x"), object(), print])
def test_an_argument_is_copied_whatever_else_it_holds(store: Store, odd: object) -> None:
    """Without a copy, each attempt would change the argument again. Only data is copied."""
    fees = ReplicatedDict(store, "", type=int, allow_overlap=True)
    connection = object()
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


def test_pydantic_checks_its_own_constraints(store: Store) -> None:
    accounts = ReplicatedDict(store, "accounts/", type=Account)
    counts = ReplicatedDict(store, "counts/", type=list[pydantic.NonNegativeInt])
    accounts.set("a", Account(Balance=1))

    with pytest.raises(ValueError, match=r"(?s)'accounts/a'.*Balance"):
        store.atomic(lambda: setattr(accounts["a"], "balance", -9))()
    with pytest.raises(ValueError, match="'counts/a' does not fit"):
        counts.set("a", [-1])

    assert store.get_prefix("") == {"accounts/a": '{"Balance":1}'}


@pytest.mark.slow
def test_a_starved_call_reports_why_it_could_not_reserve_its_keys(
    store: Store, cluster: SocketCluster
) -> None:
    """The user has read-only permission for a key that other clients keep writing."""
    ticks = iter(range(10**6))
    competing_values = iter(range(10**6))
    execute = store.execute
    store._atomic_runner._now = lambda: next(ticks)  # noqa: SLF001 - its clock
    # A reservation is made with SADD.
    store.execute = lambda *command, **options: (
        Refused(reason="NOPERM no") if "SADD" in command else execute(*command, **options)
    )

    with pytest.raises(RefusedError, match=r"others keep writing.*make them wait.*NOPERM"):
        atomic_incrementer(store)(
            "n", lambda: cluster.run_as_other_client("SET", "n", str(next(competing_values)))
        )
