"""Tests that a ``ReplicatedDict`` loses no change that is made outside an atomic function."""

import asyncio
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from math import inf
from pathlib import PurePosixPath
from random import Random
from threading import Thread
from typing import Annotated, Any, NamedTuple

import attrs
import msgspec
import pydantic
import pytest
from django.template import Context, Engine
from tests.atomic.simulated_store import SimulatedStore, run_in_virtual_time
from tests.client.fake_cluster import A

from multipaxos import RefusedError, ReplicatedDict
from multipaxos.client import mapping
from multipaxos.client.transport.backend import run_blocking


@dataclass
class Booking:
    who: str
    paid: bool = False


class Point(NamedTuple):
    x: Any


class FrozenModel(pydantic.BaseModel, frozen=True, extra="allow"):
    x: Any


Frozen = make_dataclass("Frozen", [("x", Any)], frozen=True)
FrozenStruct = msgspec.defstruct("FrozenStruct", [("x", Any)], frozen=True)
FrozenAttrs = attrs.make_class("FrozenAttrs", {"x": attrs.field(type=Any)}, frozen=True)
FROZEN_CLASSES = [Point, FrozenModel, Frozen, FrozenStruct, FrozenAttrs]
MUTABLE_CLASSES = [
    make_dataclass("Hashable", [("x", int)], eq=False),
    pydantic.create_model("Model", x=(int, 0)),
    msgspec.defstruct("Struct", [("x", int)]),
    attrs.make_class("Attrs", {"x": attrs.field(type=int)}),
]
Colour = Enum("Colour", ["RED"])


def in_another_thread(function):
    thread = Thread(target=function)
    thread.start()
    thread.join()


@pytest.fixture(params=[int, None], ids=["typed", "untyped"])
def counts(request, store):
    """Return a dict in which "n" is 1, and expires in a minute."""
    store.set("counts/n", "1", expires_seconds=60)
    return ReplicatedDict(store, "counts/", type=request.param)


# -- changes in place ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "value_type, value",
    [
        (None, {"a": 1}),
        (list[int], []),
        (set[int], {1}),
        (bytearray, bytearray(b"a")),
        (tuple[int, list[int]], (1, [])),
        (FrozenModel, FrozenModel(x=1, extra=[])),
        *((frozen, frozen(x=[])) for frozen in FROZEN_CLASSES),
        *((mutable, mutable(x=1)) for mutable in MUTABLE_CLASSES),
    ],
)
def test_a_value_that_can_be_changed_is_not_handed_out(store, value_type, value):
    values = ReplicatedDict(store, "values/", type=value_type)
    values["k"] = value

    for read in (
        lambda: values["k"],
        lambda: values.setdefault("k", value),
        lambda: values.setdefault("new", value),
        values.values,
        values.items,
    ):
        with pytest.raises(RuntimeError, match=r"'values/\w+'.*get\(key\).*@store.atomic"):
            read()

    assert [*values] == ["k"]


@pytest.mark.parametrize(
    "value_type, value",
    [
        (None, "text"),
        (float | None, None),
        (Decimal, Decimal("1.5")),
        (Colour, Colour.RED),
        (tuple[date, frozenset[bytes]], (date(2031, 1, 5), frozenset({b"a"}))),
        (Annotated[PurePosixPath, pydantic.Field()], PurePosixPath("/a")),
        *((frozen, frozen(x=1)) for frozen in FROZEN_CLASSES),
    ],
)
def test_a_value_that_cannot_be_changed_is_read_in_every_way(store, value_type, value):
    values = ReplicatedDict(store, "values/", type=value_type)

    assert values.setdefault("k", value) == values["k"] == value
    assert ([*values.values()], [*values.items()]) == ([value], [("k", value)])


def test_setdefault_refuses_a_stored_value_that_can_be_changed(store):
    carts = ReplicatedDict(store, "carts/", type=list[str] | None)
    carts["ada"] = []

    with pytest.raises(RuntimeError, match="changed in place"):
        carts.setdefault("ada")


def test_copies_are_returned_and_compared(store):
    seats, archive = (ReplicatedDict(store, name, type=Booking) for name in ("seats/", "archive/"))
    seats["1"] = ada = Booking("Ada")

    archive.update(seats)

    assert seats == archive == {"1": ada} == seats.copy()
    assert seats not in ({}, [("1", ada)])
    assert [seats.get("1"), *seats.get_many("1"), seats.pop("1")] == [ada] * 3
    assert archive.popitem() == ("1", ada)


def test_a_template_does_not_take_the_refusal_for_a_missing_value(store):
    seats = ReplicatedDict(store, "seats/", type=Booking)
    seats["ada"] = Booking("Ada", paid=True)
    template = Engine().from_string("{% if seats.ada.paid %}paid{% else %}unpaid{% endif %}")

    with pytest.raises(RuntimeError, match="changed in place"):
        template.render(Context({"seats": seats}))

    assert template.render(Context({"seats": seats.copy()})) == "paid"


def test_the_refusal_is_logged_once_because_a_templates_operators_swallow_it(store, caplog):
    mapping._refusals.forget()  # noqa: SLF001 - other tests have had refusals
    for customer in range(3):
        cart = ReplicatedDict(store, f"carts/{customer}/", type=list[str])
        cart["lamps"] = []

        with suppress(RuntimeError):
            cart["lamps"]

    [message] = caplog.messages
    assert "use get(key)" in message


# -- reading and assigning -------------------------------------------------------------------------


def test_threads_that_add_lose_no_update(store, counts):
    def add(_):
        with suppress(RefusedError):
            counts["n"] += 1
            return 1
        return 0

    with ThreadPoolExecutor(4) as threads:
        added = sum(threads.map(add, range(40)))

    assert counts["n"] == 1 + added > 1
    assert store.seconds_left("counts/n") == 60


@pytest.mark.parametrize(
    "key, read",
    [
        ("n", lambda counts: counts["n"]),
        ("n", lambda counts: counts.get_many("other", "n")),
        ("n", lambda counts: counts.setdefault("n", 0)),
        ("n", lambda counts: counts.pop("n")),
        ("n", lambda counts: counts.items()),
        ("n", lambda counts: counts["n"] and "n" in counts and counts.expire("n", 9)),
        ("n", lambda counts: counts.store.atomic(counts.get)("n")),
        ("new", lambda counts: counts.get("new")),
        ("new", lambda counts: counts.get_many("new")),
        ("new", lambda counts: "new" in counts),
    ],
)
def test_an_assignment_is_refused_if_somebody_else_has_changed_what_was_read(counts, key, read):
    read(counts)
    in_another_thread(lambda: counts.update({key: 2}))

    for _ in range(2):
        with pytest.raises(RefusedError, match=r"has changed or expired.*@store.atomic.*update"):
            counts[key] = 2

    counts[key] += 1
    assert counts[key] == 3


def test_a_key_that_was_deleted_since_the_read_is_not_brought_back(store, cluster, counts):
    count = counts["n"]
    cluster.run_as_other_client("DEL", "counts/n")

    with pytest.raises(RefusedError):
        counts["n"] = count + 1

    assert store.size() == 0


def test_dicts_with_one_prefix_share_what_was_read(store, cluster, counts):
    count = ReplicatedDict(store, "counts/")["n"]
    cluster.run_as_other_client("INCR", "counts/n")

    with pytest.raises(RefusedError):
        counts["n"] = count + 1


def test_a_read_is_remembered_for_one_second(store, cluster, counts, clock):
    counts["n"]
    cluster.run_as_other_client("INCR", "counts/n")

    clock.seconds += 0.9
    counts.get("other")
    with pytest.raises(RefusedError):
        counts["n"] = 7
    clock.seconds += 0.2
    counts["n"] = 7

    assert (counts["n"], store.seconds_left("counts/n")) == (7, inf)


def test_the_newest_read_counts(cluster, counts, clock):
    counts["n"]
    cluster.run_as_other_client("INCR", "counts/n")
    clock.seconds += 0.6

    counts["n"] += 1

    assert counts["n"] == 3


def test_asking_whether_a_key_exists_does_not_hide_a_conflict(cluster, counts):
    count = counts.get("new", 0)
    cluster.run_as_other_client("SET", "counts/new", "100")
    assert "new" in counts

    with pytest.raises(RefusedError):
        counts["new"] = count + 1


def test_update_overwrites_and_keeps_the_expiry_of_what_was_read(store, cluster, counts):
    store.set("counts/unread", "1", expires_seconds=60)
    counts["n"]
    cluster.run_as_other_client("INCR", "counts/n")

    counts.update(n=7, unread=7)

    assert counts == {"n": 7, "unread": 7}
    assert [*map(store.seconds_left, ("counts/n", "counts/unread"))] == [60, inf]


def test_the_reads_of_another_thread_do_not_count(store, cluster, counts):
    in_another_thread(lambda: counts["n"])
    cluster.run_as_other_client("INCR", "counts/n")

    counts["n"] = 7

    assert (counts["n"], store.seconds_left("counts/n")) == (7, inf)


@pytest.mark.parametrize(
    "write",
    [
        lambda counts: counts.__setitem__("n", 2),
        lambda counts: counts.update(n=2),
        lambda counts: counts.__delitem__("n"),
        lambda counts: counts.pop("n"),
        lambda counts: counts.clear(),
        lambda counts: counts.store.atomic(counts.update)(n=2),
        lambda counts: counts.store.set("counts/n", 2),
        lambda counts: counts.store.increment("counts/n"),
        lambda counts: counts.store.transaction({}, ("SET", "counts/n", 2)),
        lambda counts: counts.store.call("FLUSHALL"),
    ],
)
def test_a_threads_own_write_is_no_conflict(counts, write):
    counts["n"]
    write(counts)

    counts["n"] = 7

    assert counts["n"] == 7


def test_adding_takes_one_read_and_one_write(cluster, counts):
    requests_before = len(cluster.servers[A].received_proposals())

    counts["n"] += 1

    assert len(cluster.servers[A].received_proposals()) == requests_before + 2


def test_the_reads_of_an_idle_thread_are_dropped(counts, clock):
    thread = Thread(target=counts.copy)
    thread.start()
    thread.join()
    reference = weakref.ref(thread)
    del thread

    clock.seconds += 2
    counts.get("n")
    gc.collect()

    assert reference() is None


# -- expiry ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize(
    "write, seconds_left",
    [
        (lambda counts: counts.__setitem__("n", counts["n"] + 1), 60),
        (lambda counts: counts.__setitem__("n", 2), inf),
        (lambda counts: "n" in counts and counts.__setitem__("n", 2), inf),
        (lambda counts: counts.__setitem__("n", counts.pop("n") + 1), inf),
        (lambda counts: (counts.update(n=counts["n"] + 1), counts.expire("n", None)), inf),
        (
            lambda counts: (
                counts.expire("n", timedelta(days=1)),
                counts.update(n=counts["n"] + 1),
            ),
            86400,
        ),
    ],
)
def test_only_a_changed_value_keeps_its_expiry(store, counts, write, seconds_left, is_atomic):
    (store.atomic(write) if is_atomic else write)(counts)

    assert (counts["n"], store.seconds_left("counts/n")) == (2, seconds_left)


def test_a_change_in_place_keeps_the_expiry(store):
    seats = ReplicatedDict(store, "seats/", type=Booking)
    store.set("seats/1", '{"who":"Ada"}', expires_seconds=60)

    store.atomic(lambda: setattr(seats["1"], "paid", True))()

    assert (seats.get("1").paid, store.seconds_left("seats/1")) == (True, 60)


# -- asyncio ---------------------------------------------------------------------------------------


async def check_tasks_that_add(counts):
    await counts.aset("n", 0)

    async def add():
        # gather awaits each read in a task of its own.
        count, _ = await asyncio.gather(counts.aget("n"), counts.aget("other"))
        await barrier.wait()
        await counts.aset("n", count + 1)

    barrier = asyncio.Barrier(5)
    results = await asyncio.gather(*(add() for _ in range(5)), return_exceptions=True)

    assert [*map(type, results)].count(RefusedError) == 4
    assert (await counts.aget("n"), await counts.aget("none", "default")) == (1, "default")


def test_tasks_that_add_lose_no_update():
    run_in_virtual_time(check_tasks_that_add(ReplicatedDict(SimulatedStore(), "c/", type=int)))


def test_aget_and_aset_also_work_with_a_blocking_store(counts):
    asyncio.run(check_tasks_that_add(counts))


def test_aset_keeps_the_expiry_and_unknown_fields_of_what_the_task_has_read():
    async def main():
        store = SimulatedStore()
        seats = ReplicatedDict(store, "seats/", type=Booking)
        await store.set("seats/1", '{"who":"Ada","meal":"fish"}', expires_seconds=60)

        booking = await seats.aget("1")
        await store.atomic(lambda: setattr(seats["1"], "paid", True))()
        await seats.aset("1", Booking(booking.who + " L.", paid=True))

        assert await store.get("seats/1") == '{"who":"Ada L.","paid":true,"meal":"fish"}'
        assert await store.seconds_left("seats/1") == 60

    run_in_virtual_time(main())


def test_a_call_that_could_not_be_awaited_is_refused():
    async def main():
        with pytest.raises(TypeError, match="aget and aset"):
            counts["n"] = 1
        with pytest.raises(TypeError, match="cannot await"):
            await store.atomic(lambda: counts.aset("n", 1))()

    store = SimulatedStore()
    counts = ReplicatedDict(store, "counts/", type=int)

    run_in_virtual_time(main())
    with pytest.raises(TypeError, match="need asyncio"):
        run_blocking(counts.aget("n"))


@pytest.mark.parametrize("value_type", [None, int])
def test_popitem_does_not_follow_a_rival_from_key_to_key(store, monkeypatch, value_type):
    jobs = ReplicatedDict(store, "jobs/", type=value_type)
    jobs.update({f"{number:02}": number for number in range(100)})
    tried_keys = []
    pop = jobs.pop

    def pop_after_rival(key):
        if not tried_keys:
            store.delete(*(f"jobs/{number:02}" for number in range(50)))
        tried_keys.append(key)
        return pop(key)

    monkeypatch.setattr(jobs, "pop", pop_after_rival)
    monkeypatch.setattr(mapping, "Random", lambda: Random(0))

    key, value = jobs.popitem()

    assert int(key) == value >= 50
    assert tried_keys[0] == "00"
    assert len(set(tried_keys)) < 10
    assert len(jobs) == 49
