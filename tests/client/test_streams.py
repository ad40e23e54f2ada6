"""Many watches of one client share a few connections, and each still gets exactly its changes."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from random import Random

import pytest
from tests.client.cluster import A, SocketCluster
from tests.client.test_async_value import run

from multipaxos import AsyncValue, Change, connect
from multipaxos.client import AsyncWatch, ClosedError, RefusedError, streams
from multipaxos.client.streams import NARROW_MAX
from multipaxos.machines.dictionary import Dictionary


async def first_of(watch: AsyncWatch) -> Change:
    """Return the next change."""
    return await anext(watch)


def test_hundreds_of_watches_need_a_few_connections() -> None:
    """That includes the reads with which they begin."""

    async def main(cluster: SocketCluster, value: AsyncValue) -> None:
        keys = [f"key/{number}" for number in range(300)]
        watches = await asyncio.gather(*(value.watch(key).__aenter__() for key in keys))
        changes = asyncio.gather(*map(first_of, watches))
        await value.set_many({key: key for key in keys})

        assert [change.value for change in await changes] == keys
        assert cluster.watchers <= NARROW_MAX + 1
        assert len(value._pool.shells) < 30  # noqa: SLF001 - to see what it keeps
        await value.close()

    run(main, Dictionary())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_each_watch_gets_its_changes_whatever_the_others_do(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They begin in the past, fall behind, are cancelled and closed, and their server dies."""
    monkeypatch.setattr(streams, "KEPT_MAX", 3)
    monkeypatch.setattr(streams, "NARROW_MAX", 2)
    rng, keys = Random(seed), ["a/1", "a/2", "a/22", "b/1", "c"]

    async def main(cluster: SocketCluster, value: AsyncValue) -> None:
        written = [(rng.choice(keys), str(number)) for number in range(60)]
        first_link = len(cluster.links)

        async def check(begin: int, key: str, *, is_prefix: bool, is_in_bytes: bool) -> None:
            due = [
                text
                for at, text in written[begin:]
                if (at.startswith if is_prefix else at.__eq__)(key)
            ]
            what, link = key.encode() if is_in_bytes else key, first_link + begin
            watch = value.watch(
                None if is_prefix else what, prefix=what if is_prefix else None, from_link=link
            )
            async with watch:
                for text in due[: rng.choice((2, 100))]:
                    change = None
                    while change is None:
                        with suppress(TimeoutError):
                            async with asyncio.timeout(rng.choice((0, None))):
                                change = await anext(watch)
                    assert change.value == (text.encode() if is_in_bytes else text)

        async with asyncio.TaskGroup() as tasks:
            for number, (key, text) in enumerate(written):
                is_prefix, begin = rng.random() < 0.4, rng.randrange(min(number + 3, 60))
                watched = rng.choice(keys)[: rng.randrange(4) if is_prefix else None]
                tasks.create_task(
                    check(begin, watched, is_prefix=is_prefix, is_in_bytes=number % 5 == 0)
                )
                cluster.someone_does("SET", key, text)
                if number == 30:
                    cluster.kill(A)
                for _ in range(rng.randrange(20)):
                    await asyncio.sleep(0)
        assert not value._pool.streams  # noqa: SLF001 - to see what it keeps

    run(main, Dictionary())


@pytest.mark.parametrize("seed", range(4))
def test_only_the_watches_without_the_right_are_refused(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They begin in any order, and share connections with watches that have the right."""
    monkeypatch.setattr(streams, "NARROW_MAX", seed % 2)
    readable, keys = ("a/1", "a/22", "b"), ["a/1", "a/11", "a/2", "a/22", "a/3", "b", "b/1", "c"]
    targets = [{"key": key} for key in keys] + [{"prefix": each} for each in ("", "a/", *keys)]
    Random(seed).shuffle(targets)

    async def main(cluster: SocketCluster, value: AsyncValue) -> None:
        for server in cluster.servers.values():
            server.readable = readable
        watches = [value.watch(**target, from_link=len(cluster.links)) for target in targets]
        changes = asyncio.gather(*map(first_of, watches), return_exceptions=True)
        await value.set_many(dict.fromkeys(keys, "1"))

        for target, change in zip(targets, await changes, strict=True):
            [text] = target.values()
            assert type(change) is (Change if text.startswith(readable) else RefusedError), target
        assert len(value._pool.streams) <= len(readable) + 1  # noqa: SLF001 - to see what it keeps
        await value.close()

    run(main, Dictionary())


def test_a_gap_is_reported_only_to_the_watches_that_fell_into_it() -> None:
    """Each of them learns the current value of its own key."""

    async def main(cluster: SocketCluster, value: AsyncValue) -> None:
        keys = [f"key/{number}" for number in range(NARROW_MAX + 4)]
        await value.set_many({key: key for key in keys})
        for _ in range(3):
            await value.set("other", "1")
        for server in cluster.servers.values():
            server.lacks_below = len(cluster.links)
        old = [value.watch(key, from_link=1) for key in keys]
        recent = await value.watch("key/new").__aenter__()

        changes = await asyncio.gather(*map(first_of, old))
        await value.set("key/new", "1")

        assert [(change.missed, change.value) for change in changes] == [(True, k) for k in keys]
        assert not (await anext(recent)).missed
        await value.close()

    run(main, Dictionary())


def test_threads_read_for_each_other() -> None:
    """Whichever of them reads, closing its watch ends only its own wait."""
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

            assert {type(each.exception()) for each in closed} == {ClosedError}
            assert {"".join(change.value for change in each.result()) for each in others} == {"xy"}
    cluster.end()


def test_dropped_watches_leave_nothing_in_a_shared_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    """A program may watch another key for each job, and never close a watch."""
    monkeypatch.setattr(streams, "NARROW_MAX", 0)

    async def main(_: SocketCluster, value: AsyncValue) -> None:
        async with value.watch(prefix="job/"):
            for number in range(50):
                await value.watch(f"job/{number}").__aenter__()
            gc.collect()

            (stream,) = value._pool.streams  # noqa: SLF001 - to see what it keeps
            assert list(stream.members) == [None]

    run(main, Dictionary())


def test_a_dropped_watch_closes_its_connection_under_asyncio() -> None:
    """Older Pythons leave a StreamWriter open that nobody closed, and newer ones warn."""

    async def main(cluster: SocketCluster, value: AsyncValue) -> None:
        watch = await value.watch("key").__aenter__()
        await value.set("key", "x")
        await anext(watch)
        assert cluster.watchers == 1

        del watch
        gc.collect()

        async with asyncio.timeout(60):
            while cluster.watchers:  # noqa: ASYNC110 - the other end is a thread
                await asyncio.sleep(0.001)

    run(main, Dictionary())
