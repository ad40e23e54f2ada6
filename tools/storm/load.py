"""The clients of the storm (a fault-injection test). They check each reply and the final state."""

import asyncio
import random
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from itertools import count, cycle
from math import inf
from typing import Any

import redis
from harness.writes import Count, ViolationError
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from tools.storm.cluster import StormCluster

from multipaxos import AsyncStore, Store, connect_async
from multipaxos.instruments.cli.server_harness import wait_until

COUNTERS = 16
TIMEOUT_SECONDS = 120.0
REDIS_TIMEOUT_SECONDS = 2.0
"""After this timeout, a plain Redis client tries the next server."""
BACKOFF_SECONDS = 0.05
"""The pause after a failed request of a plain client, or after a pop from the empty list."""
LIST_KEY = "list"


class Load:
    """
    Clients of three kinds, in a thread of their own.

    Each of the *counters* increments its own key through the library, which retries. So each sum
    must be one more than the last. Others read these keys meanwhile. The *plain* clients count with
    redis-py, whose failed requests may or may not be applied. The *pushers* share one list with as
    many clients that pop: each item must come out once, and in its pusher's order.
    """

    def __init__(
        self,
        cluster: StormCluster,
        *,
        counters: int = COUNTERS,
        plain: int = 0,
        pushers: int = 0,
        connections: int = 1,
        calls_a_second: float = inf,
    ) -> None:
        """Start the clients. The library's clients share *connections*, spread over the servers."""
        self.acknowledged = Counter[str]()
        self._cluster = cluster
        self._counts = [Count(f"count:{number}") for number in range(counters)]
        self._plain_counts = [Count(f"plain:{number}") for number in range(plain)]
        self._pushers = pushers
        self._connections = connections
        self._pushed: list[str] = []
        self._popped: list[str] = []
        self._pause = (counters + plain + 2 * pushers) / calls_a_second
        self._longest_gap = self._longest_call = 0.0
        self._acknowledged_at = time.monotonic()
        self._failure: BaseException | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def wait_for_more(self, increments: int = 2 * COUNTERS) -> None:
        """Wait until the library's clients have had *increments* more increments acknowledged."""
        target = self.acknowledged["increments"] + increments

        def has_reached_target() -> bool:
            self.raise_failure()
            return self._cluster.check_none_halted() and self.acknowledged["increments"] >= target

        if not wait_until(has_reached_target, seconds=TIMEOUT_SECONDS):
            raise ViolationError(f"no more answers came within {TIMEOUT_SECONDS:g} s")

    def raise_failure(self) -> None:
        """Raise what went wrong with a client, if anything did."""
        if self._failure is not None:
            raise self._failure

    def take_times(self) -> tuple[float, float]:
        """Return and reset the longest acknowledgement gap and the longest call, in seconds."""
        longest_gap = max(self._longest_gap, time.monotonic() - self._acknowledged_at)
        times = longest_gap, self._longest_call
        self._longest_gap = self._longest_call = 0.0
        return times

    def finish(self) -> None:
        """Wait for the calls in flight, and check the state of each server."""
        self._stopping.set()
        self._thread.join()
        self.raise_failure()
        self._cluster.wait_until_healthy()
        for uid in self._cluster.config.servers:
            with self._cluster.connect(uid) as store:
                self._check_state(uid, store)

    def _check_state(self, uid: str, store: Store) -> None:
        for counter in (*self._counts, *self._plain_counts):
            stored = int(store.stale_get(counter.key).value or 0)
            counter.observe(stored, least=counter.least, source=f"server {uid}")
        left: list[str] = []
        while self._pushers and (
            part := store.call("LRANGE", LIST_KEY, len(left), len(left) + 999)
        ):
            left += part
        pushed = Counter(self._pushed)
        actual = Counter(self._popped + left)
        for fault, items in (("are lost", pushed - actual), ("came out twice", actual - pushed)):
            if items:
                raise ViolationError(f"{len(items)} items {fault}, such as {min(items)}")

    def _run(self) -> None:
        try:
            asyncio.run(self._run_clients())
        except* Exception as failures:  # noqa: BLE001 - raise_failure() raises it again
            self._failure = failures.exceptions[0]

    async def _run_clients(self) -> None:
        urls = self._cluster.addresses.split(",")
        ca_file = self._cluster.ca_file
        connect = partial(connect_async, tls_ca_file=ca_file, timeout_seconds=TIMEOUT_SECONDS)
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            stores = [
                await stack.enter_async_context(connect(_rotated(urls, number)))
                for number in range(self._connections)
            ]
            rotation = cycle(stores)
            calls = [partial(self._increment, next(rotation), counter) for counter in self._counts]
            calls += [partial(self._read, store) for store in stores[: len(urls)]]
            for number, counter in enumerate(self._plain_counts):
                servers = [await stack.enter_async_context(self._redis(url)) for url in urls]
                servers = _rotated(servers, number)
                calls.append(partial(self._increment_with_redis, servers, counter))
            for number in range(self._pushers):
                items = map(f"{number}:{{}}".format, count())
                calls.append(partial(self._push, next(rotation), items))
                calls.append(partial(self._pop, next(rotation), {}))
            for call in calls:
                tasks.create_task(self._repeat(call))

    def _redis(self, url: str) -> Redis:
        options: dict[str, Any] = {"socket_timeout": REDIS_TIMEOUT_SECONDS}
        # On a busy machine, handshakes that time out and begin again would crowd out all writes.
        options["socket_connect_timeout"] = TIMEOUT_SECONDS
        if self._cluster.ca_file:
            options["ssl_ca_certs"] = str(self._cluster.ca_file)
        return Redis.from_url(url, retry=Retry(NoBackoff(), 0), **options)

    async def _repeat(self, call: Callable[[], Awaitable[None]]) -> None:
        while not self._stopping.is_set():
            began_at = time.monotonic()
            await call()
            seconds = time.monotonic() - began_at
            self._longest_call = max(self._longest_call, seconds)
            await asyncio.sleep(self._pause - seconds)

    async def _increment(self, store: AsyncStore, counter: Count) -> None:
        least = counter.begin_write()
        reply = await store.increment(counter.key)
        counter.observe(reply, least=least, source="INCR")
        self._acknowledge("increments")

    async def _read(self, store: AsyncStore) -> None:
        other = random.choice(self._counts)
        least = other.least
        other.observe(int(await store.get(other.key) or 0), least=least, source="GET")

    async def _increment_with_redis(self, servers: list[Redis], counter: Count) -> None:
        least = counter.begin_write()
        try:
            reply = await servers[0].incr(counter.key)
            counter.observe(reply, least=least, source="INCR")
        except redis.RedisError as error:
            if isinstance(error, redis.exceptions.ClusterDownError):
                counter.withdraw_write()  # This error guarantees that the write was not applied.
            servers.append(servers.pop(0))
            await asyncio.sleep(BACKOFF_SECONDS)
        else:
            self._acknowledge("plain increments")

    async def _push(self, store: AsyncStore, items: Iterator[str]) -> None:
        item = next(items)
        await store.call("RPUSH", LIST_KEY, item)
        self._pushed.append(item)
        self._acknowledge("pushes")

    async def _pop(self, store: AsyncStore, newest: dict[str, int]) -> None:
        """Pop an item. It must follow the *newest* item that this client got from its pusher."""
        if (item := await store.call("LPOP", LIST_KEY)) is None:
            await asyncio.sleep(BACKOFF_SECONDS)
            return
        pusher, _, number = item.partition(":")
        if int(number) <= newest.get(pusher, -1):
            raise ViolationError(f"LPOP gave {item} after {pusher}:{newest[pusher]}")
        newest[pusher] = int(number)
        self._popped.append(item)
        self._acknowledge("pops")

    def _acknowledge(self, kind: str) -> None:
        now = time.monotonic()
        self._longest_gap = max(self._longest_gap, now - self._acknowledged_at)
        self._acknowledged_at = now
        self.acknowledged[kind] += 1


def _rotated(items: list[Any], by: int) -> list[Any]:
    return items[by % len(items) :] + items[: by % len(items)]
