"""
Tests that the client's connection pool, under load, fails no call that the cluster could serve.

A call with its own timeout is not batched with other calls, so it needs a connection to itself.
"""

import asyncio
from itertools import count
from random import Random

import pytest
from tests.atomic.simulated_store import now, run_in_virtual_time
from tests.client.fake_cluster import ALL_ENDPOINTS, FakeCluster, FakeConnection

from multipaxos import AsyncStore, NotReachableError
from multipaxos.client.servers import Servers
from multipaxos.client.sessions.master_route import MASTER_CONNECT_SECONDS_MAX, MasterRoute
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.transport.asyncio_backend import AsyncioBackend
from multipaxos.machines.dictionary import Dictionary

HANDSHAKE_SECONDS = 0.007
REQUEST_SECONDS = 0.003


@pytest.fixture(autouse=True)
def _seeded_sessions(monkeypatch):
    seeds = count()
    monkeypatch.setattr("multipaxos.client.sessions.pool.Random", lambda: Random(next(seeds)))


class SlowCluster(FakeCluster):
    """Each server handles requests in order of arrival, even if their client has timed out."""

    def __init__(self):
        super().__init__(machine=Dictionary(), sessions_max=10_000)
        self.busy_until = dict.fromkeys(ALL_ENDPOINTS, 0)
        self.handshakes = 0

    async def work(self, server, seconds, timeout_seconds):
        """Wait until *server* has spent *seconds* on the caller."""
        self.busy_until[server] = max(now(), self.busy_until[server]) + seconds
        async with asyncio.timeout(timeout_seconds):
            await asyncio.sleep(self.busy_until[server] - now())

    def new_store(self, **pool_options):
        pool = SessionPool(
            name="store",
            servers=Servers(ALL_ENDPOINTS),
            password=None,
            make_backend=lambda: SlowBackend(self),
            clock=now,
            **pool_options,
        )
        return AsyncStore(pool, timeout_seconds=5)


class SlowBackend(AsyncioBackend):
    """A connection to a slow cluster, in virtual time."""

    def __init__(self, cluster):
        super().__init__(None)
        self.cluster = cluster
        self.clock = now

    def is_open(self):
        """No server closes a connection."""
        return self._connection is not None

    def after_fork(self):
        """There is no socket."""

    async def _dial(self, server, seconds):
        if self.cluster.servers[server].is_down:
            raise ConnectionRefusedError(111, "Connection refused")
        self.cluster.handshakes += 1
        await self.cluster.work(server, HANDSHAKE_SECONDS, seconds)
        return FakeConnection(self.cluster.servers[server])

    async def _write(self, connection, request, _seconds):
        connection.feed(request)

    async def _read(self, connection, seconds):
        await self.cluster.work(connection.server.endpoint, REQUEST_SECONDS, seconds)
        reply = bytes(connection.output)
        connection.output.clear()
        return reply

    def _close_connection(self, _connection):
        pass


def test_the_calls_that_wait_through_an_outage_name_its_cause():
    async def main():
        cluster = SlowCluster()
        store = cluster.new_store()
        for server in cluster.servers.values():
            server.is_down = True

        async def fail(delay):
            await asyncio.sleep(delay)
            with pytest.raises(NotReachableError, match="Connection refused"):
                await store.get("k", timeout_seconds=5)

        await asyncio.gather(*(fail(number / 100) for number in range(30)))
        cluster.servers[ALL_ENDPOINTS[0]].is_down = False
        assert await store.set("k", "v")

    run_in_virtual_time(main())


def test_a_slow_handshake_with_the_master_is_not_abandoned_for_another_with_the_same_server():
    async def main():
        cluster = SlowCluster()
        route = MasterRoute(ALL_ENDPOINTS)
        route.target = ALL_ENDPOINTS[0]
        cluster.busy_until[route.target] = 2 * MASTER_CONNECT_SECONDS_MAX

        assert await cluster.new_store(route=route).set("k", "v")

        assert cluster.handshakes == 1

    run_in_virtual_time(main())


def test_a_short_call_does_not_wait_for_long_calls_at_a_hung_server():
    async def main():
        cluster = SlowCluster()
        cluster.busy_until[ALL_ENDPOINTS[0]] = 1000
        store = cluster.new_store()
        other_calls = asyncio.gather(*(store.get("k", timeout_seconds=60) for _ in range(20)))
        await asyncio.sleep(0.1)

        assert await store.set("k", "v", timeout_seconds=1)
        await other_calls

    run_in_virtual_time(main())


@pytest.mark.parametrize("timeout", [5, 300])
def test_many_callers_with_short_timeouts_starve_no_other_call(timeout):
    """With fewer connections than callers, the earliest deadlines would take them all."""

    async def main():
        store = SlowCluster().new_store()

        async def keep_writing():
            while now() < 6:
                await store.set("k", "v", timeout_seconds=2)

        other_calls = asyncio.gather(*(keep_writing() for _ in range(32)))
        await asyncio.sleep(1)

        assert await store.get("k", timeout_seconds=timeout) == "v"
        assert now() < 3
        await other_calls

    run_in_virtual_time(main())


def test_a_burst_soon_gets_more_connections_to_a_distant_idle_cluster():
    """Eight connections would need fifteen round trips."""

    async def main():
        cluster = SlowCluster()
        cluster.work = lambda *_: asyncio.sleep(0.04)
        store = cluster.new_store()

        await asyncio.gather(*(store.increment("n", timeout_seconds=5) for _ in range(100)))

        assert now() < 11 * 0.04

    run_in_virtual_time(main())


def test_calls_with_short_timeouts_overtake_a_backlog_of_any_age():
    """The backlog takes six seconds."""

    async def main():
        store = SlowCluster().new_store()
        backlog = asyncio.gather(*(store.set("k", "v", timeout_seconds=60) for _ in range(2000)))
        await asyncio.sleep(3)

        values = await asyncio.gather(*(store.get("k", timeout_seconds=2) for _ in range(5)))

        assert values == ["v"] * 5
        await backlog

    run_in_virtual_time(main())


async def keep_writing_until(end, store, *, callers, seconds):
    """Raise the first error of any of the *callers*."""

    async def keep_writing():
        while now() < end:
            await store.set("k", "v", timeout_seconds=seconds)

    await asyncio.gather(*(keep_writing() for _ in range(callers)))


@pytest.mark.parametrize("round_trip, callers, timeout", [(0.15, 300, 5), (0.3, 100, 5)])
def test_a_high_latency_cluster_serves_many_concurrent_callers(round_trip, callers, timeout):
    async def main():
        cluster = SlowCluster()
        cluster.work = lambda _server, _seconds, timeout_seconds: asyncio.wait_for(
            asyncio.sleep(round_trip), timeout_seconds
        )

        await keep_writing_until(7, cluster.new_store(), callers=callers, seconds=timeout)

        assert cluster.handshakes >= 100

    run_in_virtual_time(main())


def test_calls_that_have_waited_through_an_outage_are_not_overtaken_afterwards():
    """The waiting calls have two seconds left, which is plenty once the cluster has recovered."""

    async def work(_server, _seconds, timeout_seconds):
        is_frozen = 1 < now() < 4
        await asyncio.wait_for(asyncio.sleep(4.04 - now() if is_frozen else 0.04), timeout_seconds)

    async def main():
        cluster = SlowCluster()
        cluster.work = work
        store = cluster.new_store()

        await keep_writing_until(6.5, store, callers=300, seconds=5)

        assert await store.get("k") == "v"

    run_in_virtual_time(main())
