"""Tests ``AsyncStore``, the asyncio client: concurrent tasks, watches, cancellation and closing."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

import pytest
from tests.client.fake_cluster import DROP_REQUEST, HANG, LOSE_REPLY, A, B, C, SocketCluster

from multipaxos import AsyncStore, Store, connect_async
from multipaxos.client import (
    AuthenticationError,
    BadArgumentError,
    Change,
    ClosedError,
    CommandError,
    NotReachableError,
    StaleValue,
    Unknown,
)
from multipaxos.client.servers import Endpoint
from multipaxos.client.transport.asyncio_backend import Streams
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import StateMachine
from multipaxos.stores.async_store import Connecting

T = TypeVar("T")

ADDRESSES = "a:1,b:2,c:3"


def _connect(cluster: SocketCluster, **options: Any) -> Connecting:
    async def open_streams(server: Endpoint) -> Streams:
        return await asyncio.open_connection(sock=cluster.connect(server))

    return connect_async(ADDRESSES, open_streams=open_streams, **options)


def run_with_cluster(
    main: Callable[[SocketCluster, AsyncStore], Coroutine[Any, Any, T]],
    machine: StateMachine | None = None,
) -> T:
    """Run *main* with a fake cluster and a client that is connected to it."""
    cluster = SocketCluster(A, B, C, machine=machine)

    async def connect_and_run() -> T:
        async with _connect(cluster) as value:
            return await main(cluster, value)

    try:
        return asyncio.run(connect_and_run())
    finally:
        cluster.close()


def test_register_is_set_and_read() -> None:
    async def main(_: SocketCluster, value: AsyncStore) -> None:
        assert await value.get() is None
        assert await value.set("hé")
        assert await value.compare_and_set("hé", "y")
        assert await value.get() == "y"
        assert await value.stale_get() == StaleValue(value="y", link=4, server="a:1")
        assert (await value.status())["uid"] == "a"
        with pytest.raises(CommandError, match="unknown command"):
            await value.call("SING")

    run_with_cluster(main)


def test_dictionary_has_the_methods_with_keys() -> None:
    async def main(_: SocketCluster, value: AsyncStore) -> None:
        assert await value.set("k", "v", nx=True)
        assert await value.call("GET", "k") == "v"
        with pytest.raises(CommandError, match="value is not an integer"):
            await value.call("INCR", "k")
        await value.set_many({"a:1": "1", "a:2": "2"})
        assert await value.get_many("a:1", "none") == ["1", None]
        assert sorted(await value.keys("a:*")) == ["a:1", "a:2"]
        assert sorted([key async for key in value.scan("a:*")]) == ["a:1", "a:2"]
        assert await value.size() == 3
        assert await value.exists("k") == 1
        assert await value.append("k", "v") == 2
        assert await value.increment("a:1") == 2
        assert await value.delete("k") == 1

    run_with_cluster(main, Dictionary())


def test_methods_are_those_of_the_blocking_value() -> None:
    for name, method in inspect.getmembers(Store, inspect.isfunction):
        if not name.startswith("_"):
            async_method = getattr(AsyncStore, name)
            assert inspect.signature(async_method).parameters.keys() == (
                inspect.signature(method).parameters.keys()
            )


def test_a_lost_connection_is_retried_transparently() -> None:
    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        cluster.servers[A].scripted_replies.append(LOSE_REPLY)
        cluster.servers[B].scripted_replies.append(DROP_REQUEST)

        assert await value.set("x")
        assert len(list(cluster.changes())) == 1

    run_with_cluster(main)


def test_tasks_share_a_value() -> None:
    """Each request in flight has its own id, so none is mistaken for a retry."""

    async def main(_: SocketCluster, value: AsyncStore) -> str | None:
        await asyncio.gather(*(value.increment("n") for _ in range(100)))
        return await value.get("n")

    assert run_with_cluster(main, Dictionary()) == "100"


def test_a_hung_server_is_abandoned_in_time() -> None:
    async def main(cluster: SocketCluster, _: AsyncStore) -> object:
        cluster.servers[A].is_hung = True
        async with _connect(cluster, timeout_seconds=0.3) as value:
            return await value.set("x")

    assert run_with_cluster(main)


def test_a_cancelled_request_discards_its_connection() -> None:
    """A late reply must not be mistaken for the reply to the next request."""

    async def main(cluster: SocketCluster, value: AsyncStore) -> object:
        cluster.servers[A].scripted_replies.append(HANG)
        task = asyncio.create_task(value.set("x"))
        await _wait_for_proposal(cluster)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

        await value.set("y")
        _client_id, sequence_number, *_ = cluster.servers[A].received_proposals()[-1]
        return sequence_number

    assert run_with_cluster(main) == "2"


def test_connect_fails_early_on_a_bad_argument_or_password() -> None:
    async def main(cluster: SocketCluster, _: AsyncStore) -> None:
        with pytest.raises(BadArgumentError):
            connect_async("a")
        with pytest.raises(BadArgumentError):
            connect_async("a:1", timeout_seconds=-1)
        cluster.servers[A].password = "secret"
        with pytest.raises(AuthenticationError):
            await _connect(cluster, password="wrong")
        for server in cluster.servers.values():
            server.is_down = True
        with pytest.raises(NotReachableError, match="Connection refused"):
            await _connect(cluster, timeout_seconds=0.05)

    run_with_cluster(main)


def test_value_can_be_awaited() -> None:
    async def main(cluster: SocketCluster, _: AsyncStore) -> bool:
        value = await _connect(cluster)
        async with value:
            return await value.set("x")

    assert run_with_cluster(main)


def test_watch_begins_when_it_is_entered() -> None:
    async def main(_: SocketCluster, value: AsyncStore) -> Change:
        await value.set("before")
        async with value.watch() as changes:
            await value.set("x")
            return await anext(changes)

    assert run_with_cluster(main) == Change(link=3, index=0, key=None, value="x")


def test_a_watch_continues_at_another_server() -> None:
    async def main(cluster: SocketCluster, value: AsyncStore) -> list[str | None]:
        async with value.watch() as changes:
            await value.set("x")
            first = await anext(changes)
            cluster.kill(A)
            await value.set("y")
            return [first.value, (await anext(changes)).value]

    assert run_with_cluster(main) == ["x", "y"]


@pytest.mark.parametrize("closed_object", ["watch", "value"])
def test_close_from_another_task_ends_a_watch(closed_object: str) -> None:
    async def main(_: SocketCluster, value: AsyncStore) -> list[str | None]:
        async with value.watch() as changes:
            await value.set("x")
            seen: list[str | None] = []
            first = asyncio.Event()

            async def follow() -> None:
                async for change in changes:
                    seen.append(change.value)
                    first.set()

            task = asyncio.create_task(follow())
            await first.wait()
            await (changes if closed_object == "watch" else value).close()
            await task
            return seen

    assert run_with_cluster(main) == ["x"]


def test_cancelled_step_of_a_watch_loses_no_change() -> None:
    async def main(_: SocketCluster, value: AsyncStore) -> str | None:
        async with value.watch() as changes:
            task = asyncio.create_task(anext(changes))
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            await value.set("x")
            new_value: str | None = (await anext(changes)).value
            return new_value

    assert run_with_cluster(main) == "x"


def test_a_closed_value_raises() -> None:
    async def main(_: SocketCluster, value: AsyncStore) -> None:
        await value.close()
        with pytest.raises(ClosedError):
            await value.set("x")

    run_with_cluster(main)


def test_closing_makes_a_pending_request_unknown() -> None:
    """A request that was sent may still be chosen after the client has closed."""

    async def main(cluster: SocketCluster, value: AsyncStore) -> object:
        cluster.servers[A].is_hung = True
        task: asyncio.Task[object] = asyncio.create_task(_as_object(value.execute("SET", "x")))
        await _wait_for_proposal(cluster)
        await value.close()
        return await task

    assert isinstance(run_with_cluster(main), Unknown)


async def _as_object(answer: Awaitable[object]) -> object:
    return await answer


async def _wait_for_proposal(cluster: SocketCluster) -> None:
    """Poll until server A has received a request (proposal): its thread signals no event."""
    while not cluster.servers[A].received_proposals():  # noqa: ASYNC110
        await asyncio.sleep(0)
