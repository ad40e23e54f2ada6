"""Pages and counts of a dict, also at servers that know neither."""

import asyncio
from dataclasses import dataclass

import pytest
from tests.atomic.simulated_store import SimulatedStore, run_in_virtual_time

from multipaxos import ReplicatedDict
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import LOCAL_COMMANDS
from multipaxos.objects import listings
from multipaxos.objects.atomic.requests import reservation_key

ORDERS = {"ann/1": 1, "ann/2": 2, "ann/3": 3, "bob/1": 4, "zoë/1": 5, "zoz/1": 6}


@dataclass
class Basket:
    items: list[str]


def forget_new_commands(monkeypatch):
    """Make the servers know only the commands of release 0.15.0."""
    for table in ("commands", "forms"):
        old = {k: v for k, v in getattr(Dictionary, table).items() if k not in LOCAL_COMMANDS}
        monkeypatch.setattr(Dictionary, table, old)


@pytest.fixture(params=["new servers", "old servers"])
def orders(request, store, monkeypatch):
    if request.param == "old servers":
        forget_new_commands(monkeypatch)
    orders = ReplicatedDict(store, "orders/", type=int)
    orders.update(ORDERS)
    store.set_many({"orders": 0, "orders0": 0})
    store.call("SADD", reservation_key("orders/ann/1"), "1")
    return orders


@pytest.mark.parametrize("is_atomic", [False, True])
@pytest.mark.parametrize(
    "options, keys",
    [
        ({}, sorted(ORDERS)),
        ({"prefix": "ann/", "limit": 2}, ["ann/1", "ann/2"]),
        ({"prefix": "ann/", "limit": 2, "reverse": True}, ["ann/3", "ann/2"]),
        ({"prefix": "ann/", "after": "ann/2"}, ["ann/3"]),
        ({"prefix": "ann/", "after": "ann/2", "reverse": True}, ["ann/1"]),
        ({"prefix": "bob/", "after": ""}, ["bob/1"]),
        ({"prefix": "ann/", "after": "x"}, []),
        ({"prefix": "a*"}, []),
        ({"prefix": "*" * 5000}, []),
        ({"after": "bob/1", "limit": 10**30}, ["zoz/1", "zoë/1"]),
    ],
    ids=lambda value: str(value)[:60],
)
def test_a_page_has_its_items_in_order(orders, options, keys, is_atomic):
    page = orders.store.atomic(orders.page) if is_atomic else orders.page

    assert [*page(**options).items()] == [(key, ORDERS[key]) for key in keys]


def test_counting_and_popping_leave_out_reservations(orders):
    assert len(orders) == orders.store.atomic(lambda: len(orders))() == len(ORDERS)
    assert dict(orders.popitem() for _ in ORDERS) == ORDERS
    assert not orders
    with pytest.raises(KeyError, match="empty"):
        orders.popitem()


def test_popitem_reads_no_other_values(orders, monkeypatch):
    monkeypatch.setattr(listings, "AllItems", None)

    assert orders.popitem() == ("ann/1", 1)


def test_an_atomic_function_can_page_on(orders):
    @orders.store.atomic
    def read_all():
        items = {}
        while page := orders.page(after=max(items, default=None), limit=2):
            items |= page
        return items, len(orders)

    assert read_all() == (ORDERS, len(ORDERS))


def test_paging_on_shows_each_lasting_key_once(orders):
    seen = []
    while page := orders.page(after=seen[-1] if seen else None, limit=2):
        seen += page
        del orders[seen[-1]]
        orders.set(f"a/{len(seen)}", 0)

    assert seen == sorted(ORDERS)


@pytest.mark.parametrize("writes_first", [False, True])
@pytest.mark.parametrize("read", [len, bool, ReplicatedDict.page])
def test_a_function_that_writes_cannot_page_or_count(orders, read, writes_first):
    steps = [lambda: read(orders), lambda: orders.set("new", 1)]

    with pytest.raises(TypeError, match="that writes cannot list or count 'orders/'"):
        orders.store.atomic(lambda: [step() for step in steps[:: -1 if writes_first else 1]])()

    assert "new" not in orders


def test_a_page_has_copies(store):
    baskets = ReplicatedDict(store, "baskets/", type=Basket)
    baskets.set("ann", Basket(["tea"]))

    baskets.page()["ann"].items.append("milk")
    with pytest.raises(TypeError, match="that writes cannot list"):
        store.atomic(lambda: baskets.page()["ann"].items.append("milk"))()

    assert baskets.page() == {"ann": Basket(["tea"])}


@pytest.mark.parametrize(
    "options, error, message",
    [
        ({"limit": 0}, ValueError, "at least 1"),
        ({"limit": None}, TypeError, "whole number"),
        ({"after": 7}, TypeError, "are strings, not int"),
        ({"prefix": None}, TypeError, "are strings, not NoneType"),
    ],
)
def test_a_bad_argument_is_named(store, options, error, message):
    with pytest.raises(error, match=message):
        ReplicatedDict(store, "d/").page(**options)


def test_pages_are_awaited_under_asyncio():
    async def main():
        store = SimulatedStore()
        orders = ReplicatedDict(store, "orders/", type=int)
        await store.atomic(orders.update)(ORDERS)

        assert await orders.apage("ann/", limit=1, reverse=True) == {"ann/3": 3}
        assert await store.atomic(orders.page)("bob/") == {"bob/1": 4}
        with pytest.raises(TypeError, match="apage"):
            orders.page()
        with pytest.raises(TypeError, match="cannot await"):
            await store.atomic(orders.apage)()

    run_in_virtual_time(main())


def test_a_blocking_store_has_apage_too(orders):
    assert asyncio.run(orders.apage("bob/")) == {"bob/1": 4}


def test_a_scan_goes_on_at_an_old_server_without_repeating_keys(store, monkeypatch):
    monkeypatch.setattr(listings, "KEYS_PER_BATCH", 2)
    store.set_many(ORDERS)
    scan = store.scan("ann/*")
    first = [next(scan), next(scan)]

    forget_new_commands(monkeypatch)

    assert [*first, *scan] == ["ann/1", "ann/2", "ann/3"]
