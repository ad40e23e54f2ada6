"""Tests of the Python client against real servers: failover, retries and watches."""

import asyncio
import threading
from pathlib import Path

import pytest
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_quiet_cluster

from multipaxos import AsyncStore, Store, connect, connect_async
from multipaxos.client import Chosen, StaleValue
from multipaxos.instruments.cli.server_harness import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

THREADS = 4
INCREMENTS_PER_THREAD = 40
CALLERS = 64
INCREMENTS_PER_CALLER = 20


def _connect(cluster: LiveCluster) -> Store:
    return connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX)


def _wait_for_master(cluster: LiveCluster) -> str:
    """Wait until a server holds the master lease, and return its id."""
    masters: list[str] = []

    def has_master() -> bool:
        for uid in UIDS:
            lease = cluster.status(uid).get("lease")
            if lease and lease["kind"] == "held":
                masters.append(uid)
        return bool(masters)

    assert wait_until(has_master, seconds=WAIT_SECONDS_MAX)
    return masters[0]


def test_register_is_set_read_and_compared(tmp_path: Path) -> None:
    with running_quiet_cluster(tmp_path, "register") as cluster, _connect(cluster) as store:
        assert store.get() is None
        assert store.compare_and_set("", None, "first")
        assert not store.compare_and_set("", None, "second")
        assert store.set("", "hé")
        outcome = store.execute("GET")
        stale = store.stale_get()

        assert isinstance(outcome, Chosen)
        assert outcome.result == "hé"
        assert isinstance(stale, StaleValue)
        assert stale.server in cluster.addresses
        assert store.status()["uid"] in UIDS


def test_dictionary_is_used_through_its_methods(tmp_path: Path) -> None:
    with running_quiet_cluster(tmp_path, "dictionary") as cluster, _connect(cluster) as store:
        assert store.set("k", "v", nx=True)
        assert not store.set("k", "w", nx=True)
        store.set_many({"a:1": "1", "a:2": "2"})
        assert store.get_many("k", "a:1", "none") == ["v", "1", None]
        assert sorted(store.keys("a:*")) == sorted(store.scan("a:*")) == ["a:1", "a:2"]
        assert store.increment("a:1", 41) == 42
        assert store.append("k", "w") == 2
        assert store.exists("k", "none") == 1
        assert store.delete("k", "none") == 1
        assert store.size() == 2


def test_a_failover_under_threads_applies_each_request_once(tmp_path: Path) -> None:
    """A lost increment, or one that a retry applied twice, would change the sum."""
    with running_quiet_cluster(tmp_path, "dictionary") as cluster, _connect(cluster) as store:
        store.set("n", "0")
        master = _wait_for_master(cluster)
        sums: list[int] = []
        halfway = threading.Event()

        def increment() -> None:
            for _ in range(INCREMENTS_PER_THREAD):
                sums.append(store.increment("n"))
                if len(sums) >= THREADS * INCREMENTS_PER_THREAD // 2:
                    halfway.set()

        threads = [threading.Thread(target=increment) for _ in range(THREADS)]
        for thread in threads:
            thread.start()
        assert halfway.wait(WAIT_SECONDS_MAX)
        cluster.kill(master)
        for thread in threads:
            thread.join()

        assert sorted(sums) == list(range(1, THREADS * INCREMENTS_PER_THREAD + 1))
        assert store.get("n") == str(THREADS * INCREMENTS_PER_THREAD)


def test_a_failover_applies_each_coalesced_call_once(
    tmp_path: Path,
) -> None:
    async def main(cluster: LiveCluster, master: str) -> tuple[list[int], str | None]:
        sums: list[int] = []
        halfway = asyncio.Event()

        async def increment(store: AsyncStore) -> None:
            for _ in range(INCREMENTS_PER_CALLER):
                sums.append(await store.increment("n"))
                if len(sums) >= CALLERS * INCREMENTS_PER_CALLER // 2:
                    halfway.set()

        async with connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            callers = [asyncio.create_task(increment(store)) for _ in range(CALLERS)]
            await halfway.wait()
            cluster.kill(master)
            await asyncio.gather(*callers)
            return sums, await store.get("n")

    with running_quiet_cluster(tmp_path, "dictionary") as cluster:
        sums, total = asyncio.run(main(cluster, _wait_for_master(cluster)))

    assert sorted(sums) == list(range(1, CALLERS * INCREMENTS_PER_CALLER + 1))
    assert total == str(CALLERS * INCREMENTS_PER_CALLER)


def test_watch_sees_each_value_once_through_a_failover(tmp_path: Path) -> None:
    with running_quiet_cluster(tmp_path, "register") as cluster, _connect(cluster) as store:
        store.set("", "before")
        changes = store.watch()
        seen: list[str | None] = []
        halfway = threading.Event()

        def collect_changes() -> None:
            for change in changes:
                assert not change.missed  # No change was skipped.
                seen.append(change.value)
                if len(seen) == 10:
                    halfway.set()
                if len(seen) == 20:
                    return

        thread = threading.Thread(target=collect_changes)
        thread.start()
        for number in range(10):
            store.set("", str(number))
        assert halfway.wait(WAIT_SECONDS_MAX)
        # The first server in the list is the one that is watched.
        cluster.kill("A")
        for number in range(10, 20):
            store.set("", str(number))
        thread.join(WAIT_SECONDS_MAX)
        changes.close()

        assert seen == [str(number) for number in range(20)]


def test_the_asyncio_client_survives_a_failover(tmp_path: Path) -> None:
    async def main(cluster: LiveCluster) -> tuple[list[int], list[str | None]]:
        seen: list[str | None] = []
        async with (
            connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store,
            store.watch("n") as changes,
        ):
            before = [await store.increment("n") for _ in range(5)]
            await asyncio.to_thread(cluster.kill, "A")
            after = await asyncio.gather(*(store.increment("n") for _ in range(5)))
            async for change in changes:
                seen.append(change.value)
                if len(seen) == 10:
                    break
        return [*before, *sorted(after)], seen

    with running_quiet_cluster(tmp_path, "dictionary") as cluster:
        sums, seen = asyncio.run(main(cluster))

    assert sums == list(range(1, 11))
    assert seen == [str(number) for number in range(1, 11)]
