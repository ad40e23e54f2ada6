"""
A web worker for ``lone_caller.py``: ``lone_calls.py join``, ``redis URL`` or ``etcd HOST PORT``.

Each line of its input is a JSON list: the name of a method of its :class:`Worker`, and the
arguments. It prints the method's result as a line of JSON.

It uses only public names of multipaxos, so that another release can run it.
"""

import asyncio
import json
import mmap
import os
import secrets
import sys
import time
from collections.abc import Callable
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any

import django
import redis
from django.conf import settings
from django.core.cache import caches
from redis.cache import CacheConfig
from typing_extensions import override

import multipaxos
from multipaxos.recipes import Lock

READ = "a read"
WRITE = "a write"
LOCK = "lock and unlock"
CHANGE = "read, change and write"
CACHE_HIT = "a hit in Django's cache"
CACHE_SET = "a `set` in Django's cache"

COPIES_MIB_VARIABLE = "BENCHMARK_COPIES_MIB"
"""If this environment variable is set, the cache keeps copies of values in the worker."""
VALUE = "x" * 64
FRAGMENT = "x" * 1000
START_SECONDS_MAX = 120
ETCD_OPERATIONS_MAX = 128
"""The most operations in one of etcd's transactions, by default."""
WRITER_PAUSE_SECONDS = 0.005
"""The writer's pause between two numbers, in which a reader can make a copy and use it."""


class Worker:
    """Makes one call at a time to one system."""

    calls: dict[str, Callable[[], Any]]

    def call_names(self) -> list[str]:
        """Return the names of the calls that this system has."""
        return [*self.calls]

    def time_calls(self, name: str, count: int) -> list[float]:
        """Make the call *name* several times, and return the seconds that each took."""
        call = self.calls[name]
        times = []
        for _ in range(count):
            began = time.perf_counter()
            call()
            times.append(time.perf_counter() - began)
        return times


class DjangoWorker(Worker):
    """A worker that has Django's cache, with the given Django *options* as its settings."""

    def __init__(self, **options: Any) -> None:
        settings.configure(SECRET_KEY=secrets.token_hex(), **options)
        django.setup()
        self._cache = caches["default"]
        self._set_count = 0
        self.calls = {CACHE_HIT: self._hit, CACHE_SET: self._set}

    def fill_cache(self) -> None:
        """Write the entries that the other methods read."""
        self._cache.set_many({"fragment": FRAGMENT, "number": 0}, timeout=None)

    def write_numbers(self, path: str, seconds: float) -> None:
        """Set rising numbers, and put each into the file *path* once it is acknowledged."""
        acknowledged = _shared_number(path)
        ends_at = time.monotonic() + seconds
        while time.monotonic() < ends_at:
            number = acknowledged[0] + 1
            self._cache.set("number", number, timeout=None)
            acknowledged[0] = number
            time.sleep(WRITER_PAUSE_SECONDS)

    def read_numbers(self, path: str, seconds: float) -> tuple[int, int]:
        """Read what :meth:`write_numbers` sets. Return the counts of stale hits and of all hits."""
        acknowledged = _shared_number(path)
        stale_count = hit_count = 0
        ends_at = time.monotonic() + seconds
        while time.monotonic() < ends_at:
            number_min = acknowledged[0]
            number = self._cache.get("number")
            if number is not None:
                hit_count += 1
                stale_count += number < number_min
        return stale_count, hit_count

    def _hit(self) -> None:
        _expect(self._cache.get("fragment"), FRAGMENT)

    def _set(self) -> None:
        self._set_count += 1
        self._cache.set("other", (self._set_count, FRAGMENT))


class JoinedWorker(DjangoWorker):
    """A replica of a program that calls ``join``, with the settings in its environment."""

    def __init__(self) -> None:
        self._store = store = multipaxos.join()
        store.set("key", VALUE, timeout_seconds=START_SECONDS_MAX)
        super().__init__(
            INSTALLED_APPS=["multipaxos.django"],
            CACHES={"default": {"BACKEND": "multipaxos.django.Cache"}},
            MULTIPAXOS_LOCAL_CACHE_MIB=int(os.environ.get(COPIES_MIB_VARIABLE, "0")),
        )
        counts = multipaxos.ReplicatedDict(store, "counts/", type=int)

        @store.atomic
        def count() -> None:
            counts["key"] = counts.get("key", 0) + 1

        self.calls[READ] = lambda: _expect(store.get("key"), VALUE)
        self.calls[WRITE] = partial(store.set, "key", VALUE)
        self.calls[LOCK] = partial(_lock_and_unlock, Lock(store, key="lock"))
        self.calls[CHANGE] = count

    def master_address(self) -> str | None:
        """Return the master's address for clients; None unless it and two more servers vote."""
        voters = {member.uid: member.client for member in self._store.members() if member.votes}
        peers = os.environ["MULTIPAXOS_PEERS"].split(",")
        return voters.get(self._store.status()["master"]) if len(voters) == len(peers) else None

    def add_keys(self, start: int, stop: int) -> float:
        """Store these records of ``listing_calls.py``, and return the seconds that this takes."""
        from benchmarks.rivals.listing_calls import items  # noqa: PLC0415

        batches = [*items(range(start, stop), batch_size=1000)]
        began = time.perf_counter()
        for batch in batches:
            self._store.set_many(batch, timeout_seconds=START_SECONDS_MAX)
        return time.perf_counter() - began

    def use_listings(self) -> None:
        """Replace the calls by those of ``listing_calls.py``."""
        from benchmarks.rivals.listing_calls import our_calls  # noqa: PLC0415

        self.calls = our_calls(self._store)

    def state_directory(self) -> str:
        """Return the directory of this replica's server."""
        return os.environ["MULTIPAXOS_STATE_DIR"]

    def version(self) -> str:
        """Return the release of multipaxos."""
        return version("multipaxos")


class RedisWorker(DjangoWorker):
    """Calls Redis through redis-py. Its copies are redis-py's client-side caching."""

    def __init__(self, url: str) -> None:
        has_copies = COPIES_MIB_VARIABLE in os.environ
        backend = {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": url,
            "OPTIONS": {"protocol": 3, "cache_config": CacheConfig()} if has_copies else {},
        }
        super().__init__(CACHES={"default": backend})
        client = redis.Redis.from_url(url)

        def count(pipeline: Any) -> None:
            old = pipeline.get("count")
            pipeline.multi()
            pipeline.set("count", int(old or 0) + 1)

        client.set("key", VALUE)
        self.calls[READ] = lambda: _expect(client.get("key"), VALUE.encode())
        self.calls[WRITE] = partial(client.set, "key", VALUE)
        self.calls[LOCK] = partial(_lock_and_unlock, client.lock("lock", timeout=10))
        self.calls[CHANGE] = partial(client.transaction, count, "count")


class EtcdWorker(Worker):
    """Calls etcd through aetcd, whose calls are coroutines."""

    def __init__(self, host: str, port: str) -> None:
        self._runner = asyncio.Runner()
        self._runner.run(self._connect(host, int(port)))

    @override
    def time_calls(self, name: str, count: int) -> list[float]:
        return self._runner.run(self._time_coroutines(self.calls[name], count))

    def add_keys(self, start: int, stop: int) -> None:
        """Store these records of ``listing_calls.py``."""
        from benchmarks.rivals.listing_calls import items  # noqa: PLC0415

        put = self._client.transactions.put
        for batch in items(range(start, stop), batch_size=ETCD_OPERATIONS_MAX):
            puts = [put(key.encode(), value.encode()) for key, value in batch.items()]
            self._runner.run(self._client.transaction([], puts, []))

    def use_listings(self) -> None:
        """Replace the calls by those of ``listing_calls.py``."""
        from benchmarks.rivals.listing_calls import etcd_calls  # noqa: PLC0415

        self.calls = etcd_calls(self._client)

    async def _connect(self, host: str, port: int) -> None:
        # Another release's Python may lack these modules.
        import aetcd  # noqa: PLC0415
        from benchmarks.python_clients import etcd_caller  # noqa: PLC0415

        self._client = client = aetcd.Client(host, port)
        caller = etcd_caller(client, await client.lease(24 * 3600), number=0)
        await caller.write()
        self.calls = {
            READ: caller.read,
            WRITE: caller.write,
            LOCK: caller.lock,
            CHANGE: caller.change,
        }

    async def _time_coroutines(self, call: Callable[[], Any], count: int) -> list[float]:
        times = []
        for _ in range(count):
            began = time.perf_counter()
            await call()
            times.append(time.perf_counter() - began)
        return times


def _lock_and_unlock(lock: Any) -> None:
    with lock:
        pass


def _expect(actual: object, expected: object) -> None:
    if actual != expected:
        sys.exit(f"A read has a wrong result: {actual!r:.60}")


def _shared_number(path: str) -> memoryview:
    """Return the file *path* as shared memory, whose only item is an integer of eight bytes."""
    with Path(path).open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


WORKERS: dict[str, Callable[..., Worker]] = {
    "join": JoinedWorker,
    "redis": RedisWorker,
    "etcd": EtcdWorker,
}


def serve(kind: str, *arguments: str) -> None:
    """Call the methods that standard input names, until it ends."""
    worker = WORKERS[kind](*arguments)
    for line in sys.stdin:
        method, *method_arguments = json.loads(line)
        result = getattr(worker, method)(*method_arguments)
        print(json.dumps(result), flush=True)  # noqa: T201 - the reply


if __name__ == "__main__":
    sys.path.append(str(Path(__file__).parents[2]))
    serve(*sys.argv[1:])
