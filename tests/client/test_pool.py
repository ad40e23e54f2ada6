"""Tests the session pool, which bounds the connections of a client."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import hiredis
import pytest
from tests.client.fake_cluster import A, SocketCluster
from tests.client.test_async_store import run_with_cluster

from multipaxos import AsyncStore, ClosedError, NotReachableError, connect
from multipaxos.client.sessions import pool
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.wire import encode_resp
from multipaxos.machines.dictionary import Dictionary


@pytest.fixture(autouse=True)
def _few_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "SESSIONS_MAX", 2)


def pool_of(value: AsyncStore) -> SessionPool:
    return value._pool  # noqa: SLF001 - inspects the pool


async def occupy_all_sessions(
    value: AsyncStore,
) -> tuple[asyncio.Event, asyncio.Future[list[None]]]:
    """Keep all sessions busy until the returned event is set."""
    done = asyncio.Event()

    async def hold(_: ClientSession, **__: float) -> None:
        await done.wait()

    holders = asyncio.gather(*(pool_of(value).run(hold, deadline=0) for _ in range(2)))
    await asyncio.sleep(0)
    return done, holders


def test_many_tasks_share_the_connections() -> None:
    """Each call has its own timeout, which keeps it from being batched with the others."""

    async def main(_: SocketCluster, value: AsyncStore) -> None:
        calls = [value.call("INCR", "n", timeout_seconds=100) for _ in range(50)]

        assert sorted(await asyncio.gather(*calls)) == list(range(1, 51))
        assert len(pool_of(value).backends) == 2

    run_with_cluster(main, Dictionary())


def test_many_threads_share_the_connections() -> None:
    cluster = SocketCluster(A, machine=Dictionary())
    with connect("a:1", open_socket=cluster.connect) as value, ThreadPoolExecutor(10) as threads:
        calls = [threads.submit(value.call, "INCR", "n", timeout_seconds=100) for _ in range(50)]

        assert sorted(call.result() for call in calls) == list(range(1, 51))
        assert len(value._pool.backends) <= 2  # noqa: SLF001 - inspects the pool
    cluster.close()


def test_the_earliest_deadline_goes_first_and_a_cancelled_call_takes_nothing() -> None:
    """The renewal of a short lease must not wait behind many other calls."""

    async def main(_: SocketCluster, value: AsyncStore) -> None:
        order: list[float] = []

        async def record_deadline(_: ClientSession, *, deadline: float) -> None:
            order.append(deadline - now)

        done, holders = await occupy_all_sessions(value)
        now = int(pool_of(value).clock())
        calls = {
            seconds: asyncio.create_task(
                pool_of(value).run(record_deadline, deadline=now + seconds)
            )
            for seconds in (400, 300, 100, 200)
        }
        await asyncio.sleep(0)
        done.set()
        await asyncio.sleep(0)
        calls[100].cancel()  # It has just been given a session.
        await asyncio.gather(holders, *calls.values(), return_exceptions=True)

        assert order == [200, 300, 400]
        assert len(pool_of(value).idle) == 2

    run_with_cluster(main)


def test_a_call_that_gets_no_session_is_reported_as_not_sent() -> None:
    async def main(cluster: SocketCluster, value: AsyncStore) -> None:
        done, holders = await occupy_all_sessions(value)

        with pytest.raises(NotReachableError, match="all 2 connections"):
            # Without a key, set() writes the cluster's single default value.
            await value.set("x", timeout_seconds=0.001)
        waiting = asyncio.create_task(value.set("x", timeout_seconds=100))
        await asyncio.sleep(0)
        await value.close()
        with pytest.raises(ClosedError):
            await waiting

        assert cluster.servers[A].received_proposals() == []
        done.set()
        await holders

    run_with_cluster(main)


def test_a_session_dropped_by_an_interrupt_frees_its_pool_slot() -> None:
    """KeyboardInterrupt may be raised between any two steps of the pool."""

    async def main(_: SocketCluster, value: AsyncStore) -> None:
        for number in range(5):
            await value.set(str(number))
            pool_of(value).idle.pop().backend.close()
            gc.collect()

    run_with_cluster(main)


def test_hiredis_gets_no_number_to_format(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a signal handler raises while hiredis formats a number, the interpreter crashes."""
    monkeypatch.setattr(hiredis, "pack_command", b" ".join)

    assert encode_resp("SET", b"k", 7) == b"SET k 7"
