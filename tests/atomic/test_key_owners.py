"""Tests that the dicts and recipes of one store cannot use each other's keys by accident."""

import gc
import sys
import tracemalloc
from functools import partial
from itertools import count

import pytest
from tests.atomic.simulated_store import SimulatedStore
from tests.client.fake_cluster import A
from tests.client.test_coalescing import ADDRESSES

from multipaxos import ReplicatedDict, connect
from multipaxos.recipes import (
    AsyncConfiguration,
    Barrier,
    Counter,
    Election,
    Lock,
    Party,
    Queue,
    Schedule,
    Semaphore,
    Session,
)
from multipaxos.stores.lazy_store import LazyStore


@pytest.mark.parametrize("prefix", ["", "cart:1", "seats", "größé"])
def test_a_prefix_must_end_in_a_separator(store, prefix):
    store.set(prefix + "k", "1")

    with pytest.raises(ValueError, match=r"end the prefix with a separator.*allow_overlap=True"):
        ReplicatedDict(store, prefix)

    assert ReplicatedDict(store, prefix, allow_overlap=True) == {"k": 1}


@pytest.mark.parametrize("allow_overlap", [True, False])
def test_a_dict_without_a_prefix_is_told_where_its_data_is(store, allow_overlap):
    with pytest.raises(TypeError, match=r'needs a prefix.*under "dict/"'):
        ReplicatedDict(store, allow_overlap=allow_overlap)


@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize(
    "prefixes", [("a/", "a/b/"), ("a:", "a:b/c-"), ("a/", "a//"), ("/", "/a/")]
)
def test_a_dict_within_another_is_refused(store, prefixes, order):
    first, second = order(prefixes)
    living = ReplicatedDict(store, first)

    with pytest.raises(ValueError, match=f"{second!r} overlap.*{first!r}.*allow_overlap=True"):
        ReplicatedDict(store, second)

    assert ReplicatedDict(store, second, allow_overlap=True) == living


@pytest.mark.parametrize("addresses", [ADDRESSES, "b:2"])
def test_two_stores_of_one_cluster_are_compared(store, cluster, addresses):
    living = ReplicatedDict(store, "a/")

    with connect(addresses, open_socket=cluster.connect) as other:
        with pytest.raises(ValueError, match=f"overlap.*{living.prefix!r}"):
            ReplicatedDict(other, "a/b/")
        with pytest.raises(ValueError, match="overlap"):
            Lock(other, key="a/b")


def test_lazy_stores_are_compared_by_address_and_database_without_being_opened(store):
    living = ReplicatedDict(store, "a/")
    same = LazyStore(pytest.fail, locate=lambda: [A])
    elsewhere = LazyStore(pytest.fail, locate=lambda: [("10.9.9.9", 7001)])

    ReplicatedDict(elsewhere, "a/b/")
    ReplicatedDict(same.database(lambda: 1), "a/b/")
    with pytest.raises(ValueError, match=f"overlap.*{living.prefix!r}"):
        ReplicatedDict(same, "a/b/")


def test_equal_and_separate_prefixes_are_allowed(store):
    everything = ReplicatedDict(store, "a/", allow_overlap=True)
    dicts = [ReplicatedDict(store, prefix) for prefix in ("a/1/", "a/1/", "a/12/", "a/1-", "a-")]
    ReplicatedDict(SimulatedStore(), "a/", type=int)

    dicts[0].set("k", 1)

    assert [*map(len, [everything, *dicts])] == [1, 1, 1, 0, 0, 0]


SINGLE_NAME_RECIPES = [Lock, Counter, partial(Schedule, every_seconds=60)]
FOLDER_RECIPES = [
    Queue,
    Election,
    Party,
    partial(Semaphore, permits=2),
    partial(Barrier, parties=2),
]


@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize(
    "recipe, key, prefix",
    [
        *((recipe, "orders/17", "orders/") for recipe in SINGLE_NAME_RECIPES + FOLDER_RECIPES),
        *((recipe, "jobs", "jobs/") for recipe in FOLDER_RECIPES),
        (Queue, "jobs", "jobs/item/"),
        (Lock, "seats/", "seats/"),
        (Lock, "seats", "seats#"),
    ],
)
def test_a_dict_and_a_recipe_cannot_share_keys(store, recipe, key, prefix, order):
    make_first, make_second = order(
        [partial(ReplicatedDict, store, prefix), partial(recipe, Session(store), key=key)]
    )
    living = make_first()

    with pytest.raises(ValueError, match=r"overlap.*allow_overlap=True"):
        make_second()

    del living
    make_second()


@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize(
    "make_recipe",
    [
        *(partial(recipe, key="seats") for recipe in SINGLE_NAME_RECIPES),
        partial(Queue, key="seats to print"),
    ],
)
def test_a_recipe_may_be_named_like_a_dict_whose_keys_it_does_not_use(store, make_recipe, order):
    makers = [partial(ReplicatedDict, store, "seats/"), partial(make_recipe, store)]

    living = [make() for make in order(makers)]

    assert [each.store for each in living] == [store, store]


def test_a_configuration_may_show_any_dicts():
    store = SimulatedStore()
    flags = ReplicatedDict(store, "flags/eu/", type=bool)

    views = [AsyncConfiguration(store, prefix, type=bool) for prefix in ("flags/eu/", "flags/")]

    assert {
        each.store for each in (flags, *views, ReplicatedDict(store, "flags/us/", type=bool))
    } == {store}


def test_only_living_dicts_count(store):
    carts = [ReplicatedDict(store, f"carts/{customer}/") for customer in ("ada", "bob")]
    carts[0].cycle = carts[0]

    carts.pop()
    with pytest.raises(ValueError, match="overlap"):
        ReplicatedDict(store, "carts/")
    carts.pop()

    assert ReplicatedDict(store, "carts/") == {}


def test_a_dict_for_each_customer_leaves_nothing_behind(store):
    def serve(customers):
        for customer in customers:
            ReplicatedDict(store, f"carts/{customer}/items/")

    serve(range(10))
    tracemalloc.start()
    try:
        serve(range(10, 2000))
        gc.collect()
        retained_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert retained_bytes < 100 * 2000  # A customer's entries take about a kilobyte.


def test_the_check_takes_the_same_work_beside_many_dicts(store):
    def count_steps():
        steps = count()
        profile = sys.getprofile()
        sys.setprofile(lambda *_: next(steps))
        try:
            ReplicatedDict(store, "carts/new/")
        finally:
            sys.setprofile(profile)
        return next(steps)

    steps_alone = count_steps()
    carts = [ReplicatedDict(store, f"carts/{customer}/") for customer in range(1000)]

    assert count_steps() < steps_alone + len(carts) / 2
