"""A large reply on a slow link gets the time that it needs. Time is virtual."""

import asyncio
import json
from math import inf

import pytest
from tests.atomic.simulated_store import now, run_in_virtual_time
from tests.client.fake_cluster import (
    ALL_ENDPOINTS,
    A,
    B,
    FakeClock,
    FakeCluster,
    VirtualBackend,
)
from tests.client.test_contention import SlowBackend, SlowCluster, _seeded_sessions  # noqa: F401

from multipaxos import ClientError, ReplicatedDict, Store
from multipaxos.client.servers import ATTEMPT_TIMEOUT_SECONDS, Servers
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.watching import SILENCE_SECONDS_MAX
from multipaxos.machines.dictionary import Dictionary
from multipaxos.recipes.execution.async_runner import AsyncRunner
from multipaxos.recipes.execution.calls import Deadline, RecipeCall

TIMEOUT_SECONDS = 5
BYTES_PER_SECOND = 100_000
PIECE_BYTES = 10_000
TRANSFER_SECONDS = 8
TEXT = "x" * TRANSFER_SECONDS * BYTES_PER_SECOND
LARGE = json.dumps(TEXT)


def take_piece(connection, size):
    piece = bytes(connection.output[:size])
    del connection.output[:size]
    return piece


# -- a blocking store ------------------------------------------------------------------------------


class Link:
    """A blocking store whose long replies arrive in pieces. The key "large" has a long value."""

    def __init__(self):
        self.clock = FakeClock(time=0)
        self.cluster = FakeCluster(machine=Dictionary())
        self.cluster.run_as_other_client("SET", "large", LARGE)
        self.piece_bytes = PIECE_BYTES
        self.silent_from = dict.fromkeys(ALL_ENDPOINTS, inf)
        self.dials = []
        pool = SessionPool(
            name="store",
            servers=Servers(ALL_ENDPOINTS),
            password=None,
            make_backend=lambda: LinkBackend(self),
            clock=self.clock.now,
        )
        self.store = Store(pool, timeout_seconds=TIMEOUT_SECONDS)


class LinkBackend(VirtualBackend):
    def __init__(self, link):
        super().__init__(link.cluster, link.clock)
        self.link = link
        self.next_piece_at = None

    async def _dial(self, server, seconds):
        self.link.dials.append((server, self.clock()))
        self.next_piece_at = None
        return await super()._dial(server, seconds)

    async def _read(self, connection, seconds):
        connection.push_changes()
        if len(connection.output) < 1000:
            return await super()._read(connection, seconds)
        self.next_piece_at = self.next_piece_at or self.clock() + PIECE_BYTES / BYTES_PER_SECOND
        is_silent = self.next_piece_at > self.link.silent_from[connection.server.endpoint]
        if is_silent or self.next_piece_at > self.clock() + seconds:
            self.fake_clock.advance_to(self.clock() + seconds)
            raise TimeoutError
        self.fake_clock.advance_to(self.next_piece_at)
        self.next_piece_at = None
        return take_piece(connection, self.link.piece_bytes)


@pytest.fixture
def link(monkeypatch):
    link = Link()
    monkeypatch.setattr("multipaxos.objects.atomic.runner.boot_seconds", link.clock.now)
    return link


READS = {
    "get": lambda store: store.get("large"),
    "get_prefix": lambda store: store.get_prefix("l")["large"],
    "stale_get": lambda store: store.stale_get("large").value,
    "a write": lambda store: store.call("GETDEL", "large"),
    "transaction": lambda store: store.transaction({}, ("GET", "large"))[0],
    "watch": lambda store: store.watch("large", from_link=1).next(60).value,
}


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_a_reply_that_keeps_arriving_outlasts_the_attempt_and_the_timeout(link, read):
    assert len(read(link.store)) == len(LARGE)

    assert link.dials == [(A, 0)]


@pytest.mark.parametrize(
    "name, seconds", [("get", ATTEMPT_TIMEOUT_SECONDS), ("watch", SILENCE_SECONDS_MAX)]
)
def test_a_server_that_falls_silent_within_a_reply_is_left_for_the_next(link, name, seconds):
    link.silent_from[A] = 6

    assert len(READS[name](link.store)) == len(LARGE)

    _, (server, dialed_at) = link.dials
    assert server == B
    assert 6 < dialed_at <= 6 + seconds


def test_successes_before_a_server_fell_silent_do_not_keep_the_call_there(link):
    link.silent_from[A] = 6
    link.store._pool.servers.last_success_at[A] = 5.9  # noqa: SLF001

    link.store.get("large")

    assert [server for server, _ in link.dials] == [A, B]


def test_a_trickle_does_not_hold_a_call(link):
    link.piece_bytes = 1

    with pytest.raises(ClientError):
        link.store.get("large")

    assert link.clock.time < TIMEOUT_SECONDS + 0.01


@pytest.mark.parametrize("method", ["get", "get_prefix", "stale_get"])
def test_the_timeout_of_a_single_call_is_strict(link, method):
    with pytest.raises(ClientError):
        getattr(link.store, method)("large", timeout_seconds=4)

    assert link.clock.time == pytest.approx(4)


def test_one_attempt_may_use_all_of_a_strict_timeout(link):
    assert len(link.store.get("large", timeout_seconds=TRANSFER_SECONDS + 1)) == len(LARGE)


@pytest.mark.parametrize("seconds", [0.25, 1])
def test_a_watch_continues_a_large_change_after_its_timeout(link, seconds):
    watch = link.store.watch("large", from_link=1)

    assert watch.next(seconds) is None
    assert link.clock.time == pytest.approx(seconds)
    changes = (watch.next(seconds) for _ in range(int(TRANSFER_SECONDS / seconds)))

    assert any(change and change.value == LARGE for change in changes)


@pytest.mark.parametrize("seconds", [1, 60])
def test_a_watch_that_has_missed_changes_gets_the_large_value(link, seconds):
    for server in link.cluster.servers.values():
        server.first_retained_link = 2

    change = link.store.watch("large", from_link=1, yield_missed=True).next(seconds)

    assert change.missed
    assert len(change.value) == len(LARGE)


def test_an_atomic_function_commits_after_a_long_read(link):
    shared = ReplicatedDict(link.store, "", allow_overlap=True)

    @link.store.atomic
    def measure():
        shared["length"] = len(shared["large"])

    measure()

    assert link.store.get("length") == str(len(TEXT))


def test_an_atomic_function_that_keeps_conflicting_over_a_large_value_ends(link):
    shared = ReplicatedDict(link.store, "", allow_overlap=True)

    @link.store.atomic
    def lose_the_race():
        shared["length"] = len(shared["large"])
        link.cluster.run_as_other_client("SET", "large", json.dumps(f"{link.clock.time}{TEXT}"))

    with pytest.raises(ClientError, match="others keep writing"):
        lose_the_race()

    assert link.clock.time < 10 * TRANSFER_SECONDS


# -- a store for asyncio ---------------------------------------------------------------------------


class AsyncLinkBackend(SlowBackend):
    async def _read(self, connection, seconds):
        connection.push_changes()
        async with asyncio.timeout(seconds):
            await asyncio.sleep(min(len(connection.output), PIECE_BYTES) / BYTES_PER_SECOND)
        return take_piece(connection, PIECE_BYTES)


@pytest.fixture
def async_store(monkeypatch):
    monkeypatch.setattr("multipaxos.objects.atomic.runner.boot_seconds", now)
    monkeypatch.setattr("multipaxos.recipes.execution.calls.boot_seconds", now)
    cluster = SlowCluster()
    cluster.run_as_other_client("SET", "large", LARGE)
    cluster.run_as_other_client("SET", "small", "1")
    store = cluster.new_store()
    store._pool.make_backend = lambda: AsyncLinkBackend(cluster)  # noqa: SLF001
    return store


def test_the_reads_that_a_batch_leaves_out_behind_a_large_value_still_have_time(async_store):
    async def main():
        keys = ["small", "small", "large", "large", "small"]
        return await asyncio.gather(*map(async_store.get, keys))

    assert [*map(len, run_in_virtual_time(main()))] == [1, 1, len(LARGE), len(LARGE), 1]


def test_small_calls_overtake_large_replies(async_store):
    async def main():
        large_reads = asyncio.gather(*(async_store.get("large") for _ in range(4)))
        await asyncio.sleep(1)
        began_at = now()
        await async_store.get("small")
        await async_store.transaction({"small": "1"}, ("PEXPIRE", "small", 10_000, "GT"))
        seconds = now() - began_at
        await large_reads
        return seconds

    assert run_in_virtual_time(main()) < 0.1


def test_an_async_watch_continues_a_large_change_after_a_cancellation(async_store):
    async def main():
        watch = async_store.watch("large", from_link=1)
        for _ in range(TRANSFER_SECONDS + 1):
            if change := await AsyncRunner(async_store).next_change(watch, 1):
                return len(change.value)
        return None

    assert run_in_virtual_time(main()) == len(LARGE)


def test_atomic_functions_outlast_the_long_read_for_which_they_wait(async_store):
    shared = ReplicatedDict(async_store, "", type=str | int, allow_overlap=True)

    @async_store.atomic
    def measure():
        shared["length"] = len(shared["large"])
        return shared["length"]

    async def main():
        first = asyncio.create_task(measure())
        await asyncio.sleep(1)
        return [await measure(), await first]

    assert run_in_virtual_time(main()) == [len(TEXT)] * 2


@pytest.mark.parametrize("timeout_seconds", [None, 0, 1, 6])
def test_a_recipe_reads_a_large_value_whatever_its_caller_waits_for(async_store, timeout_seconds):
    async def main():
        runner = AsyncRunner(async_store)
        with RecipeCall(runner, runner.call_limiter, timeout_seconds) as call:
            return await call.execute("GET", "large")

    assert len(run_in_virtual_time(main()).result) == len(LARGE)


@pytest.mark.parametrize("seconds", [2, 6])
def test_no_reply_extends_the_deadline_of_a_renewal(async_store, seconds):
    async def main():
        runner = AsyncRunner(async_store)
        with RecipeCall(runner, runner.job_limiter) as call:
            call.deadline = Deadline(now, now() + seconds)
            with pytest.raises(ClientError):
                await call.execute("MGET", "large")
            return call.deadline.seconds_left

    assert run_in_virtual_time(main()) > -0.001
