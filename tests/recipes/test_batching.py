"""Many tasks that take separate locks share their requests, and hold up no renewal."""

import asyncio
from typing import Any

import pytest
from tests.client.cluster import HANG, A, SocketCluster
from tests.client.test_coalescing import run

from multipaxos.recipes import AsyncLock
from multipaxos.recipes.calls import CALLS_MAX


def test_a_free_lock_takes_two_commands_which_tasks_share() -> None:
    """That holds for a new lock object too."""

    async def main(cluster: SocketCluster, store: Any) -> None:
        async def visit(number: int) -> None:
            async with AsyncLock(store, key=f"order/{number}", lease_seconds=1000):
                pass

        await visit(0)
        assert [words[3] for words in cluster.servers[A].proposals()] == ["ACQUIRE", "RELEASE"]

        await asyncio.gather(*map(visit, range(CALLS_MAX)))

        assert len(cluster.servers[A].proposals()) < CALLS_MAX / 2
        assert await store.keys() == []

    run(main, timeout_seconds=200)


@pytest.mark.slow
def test_a_renewal_passes_a_thousand_calls_that_hang() -> None:
    """Each of those that are let through needs a connection, since it has its own timeout."""

    async def main(cluster: SocketCluster, store: Any) -> None:
        server, held = cluster.servers[A], AsyncLock(store, key="held", lease_seconds=1000)
        await held.acquire()
        server.plans += [HANG] * CALLS_MAX
        locks = [AsyncLock(store, key=str(number)) for number in range(1000)]
        crowd = [asyncio.create_task(lock.acquire(timeout_seconds=150)) for lock in locks]
        while server.plans:  # noqa: ASYNC110 - other threads serve the requests
            await asyncio.sleep(0)

        await held.runner.run_job(lambda job: held.leases.renew(held.leases.holds, job))

        assert "PEXPIRE" in server.proposals()[-1]
        assert len(store._pool.sessions) == CALLS_MAX + 1  # noqa: SLF001 - its connections
        for task in crowd:
            task.cancel()

    run(main, timeout_seconds=200)
