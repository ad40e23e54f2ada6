"""Tests of a ``Configuration`` that an atomic function reads."""

from contextlib import suppress

import pytest
from tests.client.fake_cluster import A
from tests.client.test_coalescing import ADDRESSES

from multipaxos import ReplicatedDict, connect
from multipaxos.recipes import Configuration
from multipaxos.stores.lazy_store import LazyStore


@pytest.fixture
def stock(store):
    stock = ReplicatedDict(store, "stock/", type=int)
    stock.set("lamp", 1)
    return stock


def frozen_view(store, prefix, value_type):
    """Return a view that lags for ever."""
    with Configuration(store, prefix, type=value_type) as view:
        return view


@pytest.mark.usefixtures("stock")
def test_a_lookup_is_checked_at_the_commit(store, cluster):
    view = frozen_view(store, "stock/", int)
    sales = ReplicatedDict(store, "sales/", type=bool)
    rival = [("SET", "stock/lamp", "0"), None]

    @store.atomic
    def sell():
        if view["lamp"]:
            sales["ada"] = True
            if command := rival.pop():  # The second run has read the cluster.
                cluster.run_as_other_client(*command)

    sell()

    assert (rival, sales.copy()) == ([], {})


def test_every_kind_of_lookup_is_current_and_a_listing_lacks_a_new_key(store, stock):
    view = frozen_view(store, "stock/", int)
    stock.set("desk", 2)
    del stock["lamp"]

    @store.atomic
    def look():
        return view["desk"], view.get("lamp"), "desk" in view, "lamp" in view, 7 in view, [*view]

    assert look() == (2, None, True, False, False, [])


def test_a_lookup_sees_the_functions_own_writes(store):
    carts = ReplicatedDict(store, "carts/", type=list[str])
    carts.update(changed=[], deleted=[], read=["a"])
    view = frozen_view(store, "carts/", list[str])

    @store.atomic
    def change():
        carts["changed"].append("b")
        carts["new"] = [*carts["read"]]
        del carts["deleted"]
        return [*map(view.get, ["changed", "new", "deleted", "read"])]

    assert change() == [["b"], ["a"], None, ["a"]]


def test_a_lookup_returns_a_copy_that_is_never_written(store):
    carts = ReplicatedDict(store, "carts/", type=list[str])
    carts.set("ada", [])
    view = frozen_view(store, "carts/", list[str])

    @store.atomic
    def change():
        view["ada"].append("lamp")
        return view["ada"], carts["ada"]

    assert change() == ([], [])
    assert carts.get("ada") == []


def test_a_loop_over_a_view_takes_one_read(store, cluster, stock):
    stock.update({str(number): 1 for number in range(99)})
    view = frozen_view(store, "stock/", int)
    requests_before = len(cluster.servers[A].received_proposals())

    assert store.atomic(lambda: sum(view[name] for name in view))() == 100
    assert len(cluster.servers[A].received_proposals()) == requests_before + 1


def test_a_guess_from_memory_is_never_committed(store, stock):
    view = frozen_view(store, "stock/", int)
    stock.set("lamp", 0)

    @store.atomic
    def copy():
        with suppress(BaseException):
            stock["copy"] = view["lamp"]

    copy()

    assert stock["copy"] == 0


def test_another_stores_view_is_read_from_memory(store, cluster, stock):
    with connect(ADDRESSES, open_socket=cluster.connect, timeout_seconds=200) as other:
        view = frozen_view(other, "stock/", int)
        stock.set("lamp", 0)

        assert store.atomic(lambda: view["lamp"])() == 1


def test_a_loop_over_a_view_skips_what_is_deleted(store, stock):
    stock.update(desk=2, pen=3)
    view = frozen_view(store, "stock/", int)
    del stock["lamp"]

    @store.atomic
    def sell_pens():
        del stock["pen"]
        return dict(view)

    assert sell_pens() == {"desk": 2}


@pytest.mark.usefixtures("stock")
def test_a_listing_may_be_the_first_read_of_a_lazy_view(store):
    lazy_store = LazyStore(lambda: store, locate=lambda: [A])
    view = Configuration(lazy_store, "stock/", type=int)

    assert lazy_store.atomic(view.copy)() == {"lamp": 1}
    view.close()
