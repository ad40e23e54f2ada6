"""What a user's type checker sees. ``make types`` checks this file, and nothing runs it."""

import asyncio
from collections.abc import Iterator
from typing import assert_type

from multipaxos import (
    AsyncStore,
    BlockingReplicatedValue,
    ReplicatedDict,
    ReplicatedValue,
    Store,
)
from multipaxos.objects.store_protocol import AsyncStoreProtocol, BlockingStoreProtocol
from multipaxos.recipes import AsyncQueue, Item, Lock, Queue


def blocking_stores_have_what_dicts_need(
    store: Store, server: BlockingReplicatedValue
) -> list[BlockingStoreProtocol]:
    return [store, server]


def asyncio_stores_have_what_dicts_need(
    store: AsyncStore, server: ReplicatedValue
) -> list[AsyncStoreProtocol]:
    return [store, server]


def blocking_calls(store: Store, server: BlockingReplicatedValue) -> None:
    assert_type(store.keys(), list[str])
    assert_type(store.keys(b"user:*"), list[bytes])
    assert_type(store.scan("user:*"), Iterator[str])
    assert_type(ReplicatedDict(store, "seats/", type=int).get("a"), int | None)
    assert_type(ReplicatedDict(store, "seats/", type=int).page("a", limit=20), dict[str, int])
    assert_type(Queue(store, key="jobs").put("text"), int)
    Lock(store, key="job").store.set("key", "value")
    ReplicatedDict(store, "seats/").store.close()
    assert_type(Queue(server, key="jobs").take(), Item | None)


async def asyncio_calls(store: AsyncStore, server: ReplicatedValue) -> None:
    jobs = AsyncQueue(store, key="jobs")

    @store.atomic
    def put_twice() -> int:
        jobs.put("first")
        return jobs.put("second")

    assert_type(await put_twice(), int)
    assert_type(await jobs.put("text"), int)
    assert_type(await asyncio.create_task(jobs.put("text")), int)
    assert_type(await AsyncQueue(server, key="jobs").length(), int)
    assert_type(await store.keys(), list[str])
    assert_type([key async for key in store.scan()], list[str])


async def tasks(store: Store, async_store: AsyncStore) -> None:
    jobs = Queue(store, key="jobs")

    @jobs.task
    def deliver(url: str, order: int = 0) -> bool:
        return bool(url and order)

    @AsyncQueue(async_store, key="jobs").task(takes_item=True, attempts=2)
    async def remind(item: Item, order: int) -> None:
        assert item.number != order

    assert_type(deliver("here", 17), bool)
    assert_type(deliver.using(priority=1).put("here", order=17), int)
    assert_type(deliver.put_many([("here", 17)]), list[int])
    assert_type(jobs.cancel(unique="order 17", task=deliver), bool)
    assert_type(await remind.put(17), int)
    deliver.put(17)  # type: ignore[arg-type]
    await remind.put("17")  # type: ignore[arg-type]


def an_address_is_no_store() -> None:
    Lock("localhost:7001", key="job")  # type: ignore[arg-type]
    ReplicatedDict("localhost:7001", "seats/")  # type: ignore[call-overload]
