"""A store sends a slow cluster only what it can answer. Time is virtual."""

import asyncio
from contextlib import suppress

import pytest
from tests.atomic.simulated_store import now, run_in_virtual_time
from tests.client.fake_cluster import ALL_ENDPOINTS
from tests.client.test_contention import SlowBackend, SlowCluster, _seeded_sessions  # noqa: F401

from multipaxos import ClientError, ClosedError, NotReachableError, UnknownOutcomeError

BYTES_PER_SECOND = 250_000
VALUE = "x" * 2000
WRITES_PER_SECOND_MAX = BYTES_PER_SECOND / 2050


class ThinCluster(SlowCluster):
    """All writes share one thin link, even if their clients have left. Reads take no time."""

    def __init__(self):
        super().__init__()
        self.link_busy_until = 0

    def new_store(self):
        store = super().new_store()
        store._pool.make_backend = lambda: ThinBackend(self)  # noqa: SLF001
        return store

    async def work(self, *_):
        await asyncio.sleep(0.001)

    def sent_text(self):
        return str([server.received_proposals() for server in self.servers.values()])


class ThinBackend(SlowBackend):
    answer_at = 0

    async def _write(self, connection, request, seconds):
        await super()._write(connection, request, seconds)
        self.answer_at = 0
        if b"PROPOSE" in request and b"\r\nGET\r\n" not in request:
            begins_at = max(now(), self.cluster.link_busy_until)
            self.answer_at = begins_at + len(request) / BYTES_PER_SECOND
            self.cluster.link_busy_until = self.answer_at

    async def _read(self, connection, seconds):
        async with asyncio.timeout(seconds):
            await asyncio.sleep(self.answer_at - now())
        return await super()._read(connection, seconds)


WRITES = {
    "batched": lambda store: store.set("k", VALUE),
    "with its own timeout": lambda store: store.set("k", VALUE, timeout_seconds=5),
    "transaction": lambda store: store.transaction({}, ("SET", "k", VALUE)),
}


async def offer(write, *, load, seconds):
    """Begin writes on schedule, and return their tasks. Each returns when it succeeded, or None."""

    async def call():
        with suppress(ClientError):
            await write()
            return now()

    tasks = []
    for _ in range(int(seconds * load * WRITES_PER_SECOND_MAX)):
        tasks.append(asyncio.create_task(call()))
        await asyncio.sleep(1 / load / WRITES_PER_SECOND_MAX)
    return tasks


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind, load",
    [("batched", 1.2), ("batched", 2), ("with its own timeout", 2), ("transaction", 2)],
)
def test_an_overloaded_cluster_keeps_its_rate_and_recovers(kind, load):
    async def main():
        cluster = ThinCluster()
        store = cluster.new_store()

        tasks = await offer(lambda: WRITES[kind](store), load=load, seconds=12)
        await offer(lambda: WRITES[kind](store), load=0.5, seconds=6)

        succeeded = sum(7 <= at < 12 for at in await asyncio.gather(*tasks) if at)
        assert succeeded >= 0.9 * 5 * WRITES_PER_SECOND_MAX
        assert cluster.handshakes <= 110
        assert cluster.link_busy_until < now() + 0.1

    run_in_virtual_time(main())


def start_backlog(store, count=1000):
    """Begin eight seconds' worth of writes, each with a key of its own."""
    writes = (store.set(f"<{number}>", VALUE) for number in range(count))
    return [asyncio.create_task(write) for write in writes]


@pytest.mark.slow
def test_a_call_waits_until_its_deadline_and_says_whether_it_was_sent():
    async def main():
        cluster = ThinCluster()
        tasks = start_backlog(cluster.new_store())

        await asyncio.sleep(4.9)
        assert not any(task.done() and task.exception() for task in tasks)
        results = await asyncio.gather(*tasks, return_exceptions=True)

        assert now() < 5.1
        await asyncio.sleep(10)
        sent = cluster.sent_text()
        assert {type(result) for result in results} == {
            bool,
            NotReachableError,
            UnknownOutcomeError,
        }
        for number, result in enumerate(results):
            assert (f"<{number}>" in sent) != isinstance(result, NotReachableError)

    run_in_virtual_time(main())


def test_a_cancelled_call_is_not_sent_although_its_batch_is():
    async def main():
        cluster = ThinCluster()
        tasks = start_backlog(cluster.new_store(), 300)
        await asyncio.sleep(0.2)

        for task in tasks[250], *tasks[270:]:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.sleep(5)

        sent = cluster.sent_text()
        unsent = [number for number in range(300) if f"<{number}>" not in sent]
        assert unsent == [250, *range(270, 300)]

    run_in_virtual_time(main())


def test_reads_and_lease_renewals_do_not_wait_for_a_backlog():
    async def main():
        store = ThinCluster().new_store()
        backlog = [asyncio.create_task(WRITES["transaction"](store)) for _ in range(1000)]
        await asyncio.sleep(0.1)

        await store.get("k")
        assert now() < 0.2
        await store.transaction({}, ("PEXPIRE", "lock", "10000", "GT"))
        assert now() < 1

        await asyncio.gather(*backlog, return_exceptions=True)

    run_in_virtual_time(main())


def test_closing_the_store_ends_the_waiting_calls():
    async def main():
        store = ThinCluster().new_store()
        tasks = start_backlog(store)
        await asyncio.sleep(0.2)

        await store.close()
        results = await asyncio.gather(*tasks, return_exceptions=True)

        assert isinstance(results[-1], ClosedError)
        assert now() < 2

    run_in_virtual_time(main())


def test_a_crowd_that_waits_through_an_outage_learns_its_cause():
    async def main():
        cluster = ThinCluster()
        for server in cluster.servers.values():
            server.is_down = True

        errors = await asyncio.gather(*start_backlog(cluster.new_store()), return_exceptions=True)

        assert all(isinstance(error, NotReachableError) for error in errors)
        assert all("Connection refused" in str(error) for error in errors)

    run_in_virtual_time(main())


def test_a_request_stays_with_a_server_that_keeps_answering_other_requests():
    async def main():
        cluster = ThinCluster()
        store = cluster.new_store()
        cluster.link_busy_until = 2.5
        write = asyncio.create_task(store.set("k", "v"))

        while not write.done():
            await store.get("k")
            await asyncio.sleep(0.2)

        assert await write
        assert not any(cluster.servers[server].received for server in ALL_ENDPOINTS[1:])

    run_in_virtual_time(main())
