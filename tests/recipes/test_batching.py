"""Tests that the client batches the lock requests of many tasks, without delaying renewals."""

import asyncio
from typing import Any

import pytest
from tests.client.fake_cluster import HANG, A, SocketCluster
from tests.client.test_coalescing import run_with_cluster

from multipaxos.recipes import AsyncLock
from multipaxos.recipes.execution.calls import CONCURRENT_CALLS_MAX


def test_an_uncontended_lock_takes_two_commands_that_are_batched_across_tasks() -> None:

    async def main(cluster: SocketCluster, store: Any) -> None:
        async def lock_and_unlock(number: int) -> None:
            async with AsyncLock(store, key=f"order/{number}", lease_seconds=1000):
                pass

        await lock_and_unlock(0)
        command_names = [
            name
            for _client, _sequence, _earliest_link, name, *_ in cluster.servers[
                A
            ].received_proposals()
        ]
        assert command_names == ["ACQUIRE", "RELEASE"]

        await asyncio.gather(*map(lock_and_unlock, range(CONCURRENT_CALLS_MAX)))

        assert len(cluster.servers[A].received_proposals()) < CONCURRENT_CALLS_MAX / 2
        assert await store.keys() == []

    run_with_cluster(main, timeout_seconds=200)


@pytest.mark.slow
def test_a_renewal_overtakes_a_thousand_hung_calls() -> None:
    """CONCURRENT_CALLS_MAX calls are sent, each on its own connection to have its own timeout."""

    async def main(cluster: SocketCluster, store: Any) -> None:
        server = cluster.servers[A]
        held_lock = AsyncLock(store, key="held", lease_seconds=1000)
        await held_lock.acquire()
        server.scripted_replies += [HANG] * CONCURRENT_CALLS_MAX
        locks = [AsyncLock(store, key=str(number)) for number in range(1000)]
        hung_calls = [asyncio.create_task(lock.acquire(timeout_seconds=150)) for lock in locks]
        while server.scripted_replies:  # noqa: ASYNC110 - other threads serve the requests
            await asyncio.sleep(0)

        # Renew the held lock's lease now, instead of waiting until that is due.
        await held_lock.runner.run_job(
            lambda job: held_lock.leases.renew(held_lock.leases.held_leases, job)
        )

        assert "PEXPIRE" in server.received_proposals()[-1]
        assert len(store._pool.sessions) == CONCURRENT_CALLS_MAX + 1  # noqa: SLF001 - its connections
        for task in hung_calls:
            task.cancel()

    run_with_cluster(main, timeout_seconds=200)
