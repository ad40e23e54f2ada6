"""
What a Python program gets from us, etcd and ZooKeeper: ``python benchmarks/python_clients.py``.

Each caller has keys of its own, and talks to the leader, unless it uses ``join`` on a follower's
host. The callers are asyncio tasks, or threads
for kazoo. All of etcd's locks share one lease, and redis-py's lock has no fencing token.

It needs etcd, ZooKeeper, and ``pip install aetcd kazoo``.
"""

import asyncio
import resource
import secrets
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import click
import redis.asyncio

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.etcd import Etcd
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import (
    LOOPBACK,
    START_SECONDS_MAX,
    BenchmarkError,
    running,
    scratch_directory,
)
from benchmarks.rivals.zookeeper import ZooKeeper

from multipaxos import AsyncStore, ReplicatedDict, connect_async, join_async, redis_url
from multipaxos.instruments.cli.server_harness import free_ports
from multipaxos.recipes import AsyncLock

CALLERS = 32
LOADS = ("write", "read", "lock and unlock", "read, change and write")
VALUE = "x" * 64
IMPORTS = {
    "multipaxos": "from multipaxos import ReplicatedDict, connect; import multipaxos.recipes",
    "aetcd": "import aetcd",
}
IMPORT_RUNS = 15


class Caller(NamedTuple):
    """One caller's call for each of the LOADS."""

    write: Callable[[], Any]
    read: Callable[[], Any]
    lock: Callable[[], Any]
    change: Callable[[], Any]


def our_caller(store: AsyncStore, number: int) -> Caller:
    """Return the calls of our client."""
    key = f"key{number}"
    lock = AsyncLock(store, key=f"lock{number}")
    counts = ReplicatedDict(store, "counts/", type=int)

    async def locked() -> None:
        async with lock:
            pass

    @store.atomic
    def count() -> None:
        counts[key] = counts.get(key, 0) + 1

    return Caller(partial(store.set, key, VALUE), partial(store.get, key), locked, count)


def redis_caller(client: Any, number: int) -> Caller:
    """Return the calls of redis-py. Its lock has no fencing token."""
    key = f"key{number}"
    counter = f"count{number}"
    lock = client.lock(f"lock{number}", timeout=10)

    async def locked() -> None:
        async with lock:
            pass

    async def count(pipeline: Any) -> None:
        old = await pipeline.get(counter)
        pipeline.multi()
        pipeline.set(counter, int(old or 0) + 1)

    change = partial(client.transaction, count, counter)
    return Caller(partial(client.set, key, VALUE), partial(client.get, key), locked, change)


def etcd_caller(client: Any, lease: Any, number: int) -> Caller:
    """Return the calls of aetcd. All locks share one *lease*, as in a session of the Go client."""
    key, lock, counter = (b"%s%d" % (name, number) for name in (b"key", b"lock", b"count"))
    step = client.transactions

    async def transact(condition: object, write: object) -> None:
        if not (await client.transaction([condition], [write], []))[0]:
            raise BenchmarkError("A transaction of etcd has failed without a rival.")

    async def locked() -> None:
        await transact(step.create(lock) == 0, step.put(lock, b"me", lease=lease))
        await client.delete(lock)

    async def count() -> None:
        old = await client.get(counter)
        revision, value = (old.mod_revision, int(old.value)) if old else (0, 0)
        await transact(step.mod(counter) == revision, step.put(counter, b"%d" % (value + 1)))

    return Caller(partial(client.put, key, VALUE.encode()), partial(client.get, key), locked, count)


def zookeeper_caller(client: Any, number: int) -> Caller:
    """Return the calls of kazoo, which block."""
    key = f"/key{number}"
    counter = f"/count{number}"
    lock = client.Lock(f"/lock{number}")
    client.ensure_path(key)
    client.ensure_path(counter)

    def locked() -> None:
        with lock:
            pass

    def count() -> None:
        old, status = client.get(counter)
        client.set(counter, b"%d" % (int(old or 0) + 1), version=status.version)

    return Caller(partial(client.set, key, VALUE.encode()), partial(client.get, key), locked, count)


async def open_ours(directory: Path, stack: AsyncExitStack) -> Callable[[int], Caller]:
    """Start three servers, and connect to them."""
    system = stack.enter_context(running(MultipaxosSystem(directory)))
    addresses = [f"{host}:{port}" for host, port in system.endpoints.values()]
    return partial(our_caller, await stack.enter_async_context(connect_async(addresses)))


async def joined_store(directory: Path, stack: AsyncExitStack, **settings: bool) -> AsyncStore:
    """Start three servers with ``join``, and return a follower's store. They exit after it."""
    peers = [f"{LOOPBACK}:{port}" for port in free_ports(3, socket.SOCK_STREAM)]
    join = partial(join_async, peers, secret=secrets.token_hex(), timeout_seconds=START_SECONDS_MAX)
    stores = [
        join(me=me, directory=directory / str(position), settings=settings)
        for position, me in enumerate(peers)
    ]
    for store in stores:
        await stack.enter_async_context(store)
    await stores[0].set("ready", "1")
    while (master := (await stores[0].status())["master"]) is None:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    addresses = {member.uid: member.client for member in await stores[0].members()}
    return stores[1] if addresses[master] == peers[0] else stores[0]


async def open_joined(
    directory: Path, stack: AsyncExitStack, **settings: bool
) -> Callable[[int], Caller]:
    """Call through one of three replicas."""
    return partial(our_caller, await joined_store(directory, stack, **settings))


async def open_redis_url(directory: Path, stack: AsyncExitStack) -> Callable[[int], Caller]:
    """Call through the proxy of one of three replicas."""
    url = redis_url(await joined_store(directory, stack))
    client = redis.asyncio.Redis.from_url(url, socket_timeout=None)
    return partial(redis_caller, await stack.enter_async_context(client))


async def open_etcd(directory: Path, stack: AsyncExitStack) -> Callable[[int], Caller]:
    """Start three servers, and connect to their leader."""
    import aetcd  # noqa: PLC0415 - it is optional

    system = stack.enter_context(running(Etcd(directory, load_program=Path())))
    client = await stack.enter_async_context(aetcd.Client(*system.leader()))
    return partial(etcd_caller, client, await client.lease(24 * 3600))


async def open_zookeeper(directory: Path, stack: AsyncExitStack) -> Callable[[int], Caller]:
    """Start three servers, and connect to their leader."""
    from kazoo.client import KazooClient  # noqa: PLC0415 - it is optional

    host, port = stack.enter_context(running(ZooKeeper(directory))).leader()
    client = KazooClient(f"{host}:{port}")
    client.start()
    stack.callback(client.stop)
    return partial(zookeeper_caller, client)


SYSTEMS: dict[str, Callable[..., Awaitable[Callable[[int], Caller]]]] = {
    MultipaxosSystem.name: open_ours,
    "through `join`": open_joined,
    "the same with `lease_reads`": partial(open_joined, lease_reads=True),
    "redis-py with `redis_url`": open_redis_url,
    Etcd.name: open_etcd,
    ZooKeeper.name: open_zookeeper,
}


async def rate(calls: Sequence[Callable[[], Any]], seconds: float, *, is_blocking: bool) -> float:
    """Repeat all *calls* concurrently for *seconds*, and return the calls per second."""
    began = time.monotonic()

    async def in_task(call: Callable[[], Awaitable[object]]) -> int:
        done = 0
        while time.monotonic() < began + seconds:
            await call()
            done += 1
        return done

    def in_thread(call: Callable[[], object]) -> int:
        done = 0
        while time.monotonic() < began + seconds:
            call()
            done += 1
        return done

    with ThreadPoolExecutor(len(calls)) as threads:
        waits = [
            asyncio.wrap_future(threads.submit(in_thread, call)) if is_blocking else in_task(call)
            for call in calls
        ]
        counts = await asyncio.gather(*waits)
    return sum(counts) / (time.monotonic() - began)


async def measure(directory: Path, seconds: float, runs: int) -> list[list[str]]:
    """Return a row for each load. The systems take turns."""
    async with AsyncExitStack() as stack:
        callers = {}
        for position, (name, open_system) in enumerate(SYSTEMS.items()):
            system_directory = directory / str(position)
            system_directory.mkdir()
            callers[name] = [*map(await open_system(system_directory, stack), range(CALLERS))]
        rows = []
        for index, load in enumerate(LOADS):
            rates: dict[str, list[float]] = {name: [] for name in SYSTEMS}
            for name in [*SYSTEMS] * (1 + runs):  # The first round warms Java up.
                calls = [caller[index] for caller in callers[name]]
                rates[name] += [await rate(calls, seconds, is_blocking=name == ZooKeeper.name)]
            medians = {name: median(samples[1:]) for name, samples in rates.items()}
            cells = [
                f"{value:,.0f} ({value / medians[Etcd.name]:.2f})" for value in medians.values()
            ]
            rows.append([load, *cells])
        return rows


def import_seconds(program: str) -> float:
    """Return the processor time of a Python that runs *program*."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-c", program], check=True)  # noqa: S603 - from IMPORTS
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def compare_imports() -> str:
    """Return a sentence on the time that it takes to import each client."""
    rounds = [[*map(import_seconds, IMPORTS.values())] for _ in range(IMPORT_RUNS)]
    ours, theirs = map(median, zip(*rounds, strict=True))
    return (
        f"A Python that imports our client and the recipes takes {ours:.2f} s of processor time, "
        f"{ours / theirs:.2f} times as much as with aetcd."
    )


@click.command(help=__doc__)
@click.option("--seconds", default=2.0, type=click.FloatRange(min=0.1), show_default=True)
@click.option("--runs", default=3, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(seconds: float, runs: int, *, rewrites: bool) -> None:
    """Measure the imports, and then the calls."""
    try:
        versions = {name: version(name) for name in ("multipaxos", "aetcd", "kazoo")}
    except PackageNotFoundError as error:
        raise BenchmarkError(f"{error.name} is missing: pip install aetcd kazoo") from None
    imports = compare_imports()
    with scratch_directory() as directory:
        rows = asyncio.run(measure(directory, seconds, runs))
    versions |= {system.name: system.version() for system in (Etcd, ZooKeeper)}
    table = report.table((f"calls a second, {CALLERS} callers (ratio to etcd)", *SYSTEMS), rows)
    method = f"{report.describe_environment(versions)}\n{report.describe_runs(runs, seconds)}"
    report.publish("python", [table, imports, method], rewrites=rewrites)


if __name__ == "__main__":
    main()
