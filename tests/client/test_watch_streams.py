"""Tests that many watches share a few connections, and each still gets exactly its own changes."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from random import Random
from typing import Any

import pytest
from tests.client.fake_cluster import A, SocketCluster
from tests.client.test_async_store import run_with_cluster

from multipaxos import AsyncStore, Change, MissedChangesError, connect
from multipaxos.client import AsyncWatch, ClosedError, RefusedError
from multipaxos.client.multiplexing import watch_streams
from multipaxos.client.multiplexing.watch_streams import DEDICATED_STREAMS_MAX
from multipaxos.client.servers import format_endpoint
from multipaxos.machines.dictionary import Dictionary


async def next_change(watch: AsyncWatch) -> Change:
    return await anext(watch)


def test_hundreds_of_watches_need_a_few_connections() -> None:
    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        keys = [f"key/{number}" for number in range(300)]
        watches = await asyncio.gather(*(value.watch(key).__aenter__() for key in keys))
        changes = asyncio.gather(*map(next_change, watches))
        await value.set_many({key: key for key in keys})

        assert [change.value for change in await changes] == keys
        assert cluster.watcher_count <= DEDICATED_STREAMS_MAX + 1
        assert len(value._pool.backends) < 30  # noqa: SLF001 - inspects the pool
        await value.close()

    run_with_cluster(main, Dictionary())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_each_watch_gets_its_changes_whatever_the_others_do(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The watches start in the past, lag, are cancelled and closed, and lose their server."""
    monkeypatch.setattr(watch_streams, "BUFFERED_CHANGES_MAX", 3)
    monkeypatch.setattr(watch_streams, "DEDICATED_STREAMS_MAX", 2)
    rng = Random(seed)
    keys = ["a/1", "a/2", "a/22", "b/1", "c"]

    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        written = [(rng.choice(keys), str(number)) for number in range(60)]
        first_link = len(cluster.links)

        async def check(begin: int, key: str, *, is_prefix: bool, is_in_bytes: bool) -> None:
            expected = [
                text
                for written_key, text in written[begin:]
                if written_key == key or (is_prefix and written_key.startswith(key))
            ]
            target = key.encode() if is_in_bytes else key
            link = first_link + begin
            if is_prefix:
                watch = value.watch(prefix=target, from_link=link)
            else:
                watch = value.watch(target, from_link=link)
            async with watch:
                for text in expected[: rng.choice((2, 100))]:
                    change = None
                    while change is None:
                        with suppress(TimeoutError):
                            async with asyncio.timeout(rng.choice((0, None))):
                                change = await anext(watch)
                    assert change.value == (text.encode() if is_in_bytes else text)

        async with asyncio.TaskGroup() as tasks:
            for number, (key, text) in enumerate(written):
                is_prefix = rng.random() < 0.4
                begin = rng.randrange(min(number + 3, 60))
                watched = rng.choice(keys)
                if is_prefix:
                    watched = watched[: rng.randrange(4)]
                tasks.create_task(
                    check(begin, watched, is_prefix=is_prefix, is_in_bytes=number % 5 == 0)
                )
                cluster.run_as_other_client("SET", key, text)
                if number == 30:
                    cluster.kill(A)
                for _ in range(rng.randrange(20)):
                    await asyncio.sleep(0)
        assert not value._pool.watch_streams  # noqa: SLF001 - inspects the pool

    run_with_cluster(main, Dictionary())


@pytest.mark.parametrize("seed", range(4))
def test_only_watches_without_permission_are_refused(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_streams, "DEDICATED_STREAMS_MAX", seed % 2)
    readable = ("a/1", "a/22", "b")
    keys = ["a/1", "a/11", "a/2", "a/22", "a/3", "b", "b/1", "c"]
    targets = [{"key": key} for key in keys] + [{"prefix": prefix} for prefix in ("", "a/", *keys)]
    Random(seed).shuffle(targets)

    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        for server in cluster.servers.values():
            server.readable_prefixes = readable
        watches = [value.watch(**target, from_link=len(cluster.links)) for target in targets]
        changes = asyncio.gather(*map(next_change, watches), return_exceptions=True)
        await value.set_many(dict.fromkeys(keys, "1"))

        for target, change in zip(targets, await changes, strict=True):
            [text] = target.values()
            assert type(change) is (Change if text.startswith(readable) else RefusedError), target
        assert len(value._pool.watch_streams) <= len(readable) + 1  # noqa: SLF001 - inspects the pool
        await value.close()

    run_with_cluster(main, Dictionary())


@pytest.mark.parametrize("target", [{"key": "a/1"}, {"prefix": "a/"}, {}])
def test_a_watch_that_has_missed_changes_raises(target: dict[str, Any]) -> None:
    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        for number in range(3):
            await value.set("a/1", number)
        for server in cluster.servers.values():
            server.first_retained_link = len(cluster.links)

        with pytest.raises(MissedChangesError, match="yield_missed=True"):
            await anext(value.watch(**target, from_link=1))
        with connect(format_endpoint(A), open_socket=cluster.connect, timeout_seconds=60) as store:
            with pytest.raises(MissedChangesError, match="yield_missed=True"):
                next(store.watch(**target, from_link=1))
            assert next(store.watch(**target, from_link=1, yield_missed=True)).missed

    run_with_cluster(main, Dictionary())


def test_a_gap_is_reported_only_to_the_watches_that_fell_into_it() -> None:
    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        keys = [f"key/{number}" for number in range(DEDICATED_STREAMS_MAX + 4)]
        await value.set_many({key: key for key in keys})
        for _ in range(3):
            await value.set("other", "1")
        for server in cluster.servers.values():
            server.first_retained_link = len(cluster.links)
        old = [value.watch(key, from_link=1, yield_missed=True) for key in keys]
        recent = await value.watch("key/new").__aenter__()

        changes = await asyncio.gather(*map(next_change, old))
        await value.set("key/new", "1")

        assert [(change.missed, change.value) for change in changes] == [(True, k) for k in keys]
        assert not (await anext(recent)).missed
        await value.close()

    run_with_cluster(main, Dictionary())


def test_closing_a_watch_does_not_affect_other_threads_on_its_stream() -> None:
    cluster = SocketCluster(A, machine=Dictionary())
    with connect("a:1", open_socket=cluster.connect, timeout_seconds=600) as value:
        watches = [value.watch(f"key/{number}") for number in range(30)]
        with ThreadPoolExecutor(30) as threads:
            closed = [threads.submit(watch.next) for watch in watches[::2]]
            others = [threads.submit(list, islice(watch, 2)) for watch in watches[1::2]]
            for watch in watches[::2]:
                watch.close()
            for text in "xy":
                value.set_many({f"key/{number}": text for number in range(30)})

            assert {type(future.exception()) for future in closed} == {ClosedError}
            received = {"".join(change.value for change in future.result()) for future in others}
            assert received == {"xy"}
    cluster.close()


def test_dropped_watches_leave_nothing_in_a_shared_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    """A program may watch another key for each job, and never close a watch."""
    monkeypatch.setattr(watch_streams, "DEDICATED_STREAMS_MAX", 0)

    async def main(_: SocketCluster, value: AsyncStore) -> None:
        async with value.watch(prefix="job/"):
            for number in range(50):
                await value.watch(f"job/{number}").__aenter__()
            gc.collect()

            (stream,) = value._pool.watch_streams  # noqa: SLF001 - inspects the pool
            assert list(stream.subscriptions_by_key) == [None]  # Only the prefix watch is left.

    run_with_cluster(main, Dictionary())


def test_a_dropped_watch_closes_its_connection_under_asyncio() -> None:
    """Older Pythons leave a StreamWriter open that nobody closed, and newer ones warn."""

    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        watch = await value.watch("key").__aenter__()
        await value.set("key", "x")
        await anext(watch)
        assert cluster.watcher_count == 1

        del watch
        gc.collect()

        async with asyncio.timeout(60):
            while cluster.watcher_count:  # noqa: ASYNC110 - the other end is a thread
                await asyncio.sleep(0.001)

    run_with_cluster(main, Dictionary())
