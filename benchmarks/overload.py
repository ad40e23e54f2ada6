"""
What an overloaded cluster still gets done, beside etcd: ``python benchmarks/overload.py``.

The servers share one thin link. Writes begin on schedule, whether or not earlier ones have ended,
and fail after five seconds. After the overload, half of the capacity is offered. It needs ``tc``,
and ``pip install aetcd redis``.
"""

import asyncio
import secrets
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from math import inf
from pathlib import Path
from statistics import median
from typing import NamedTuple

import click
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.proxy_cost import running_proxy
from benchmarks.rivals import report
from benchmarks.rivals.etcd import Etcd
from benchmarks.rivals.network import added_latency, enter_network_namespace, limit_rate
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import LOOPBACK, running, scratch_directory

from multipaxos import ClientError, connect, connect_async
from multipaxos.recipes import Lock, LockLostError

MEGABITS = 4
VALUE_BYTES = 2000
TIMEOUT_SECONDS = 5
CAPACITY_CALLERS = 16
CAPACITY_SECONDS = 4
RECOVERY_SECONDS_MAX = 30
QUICK_SECONDS = 1
CALM_SECONDS = 3
"""The cluster has recovered once all writes that begin within this time have been quick."""

Write = Callable[[str], Awaitable[object]]


class Row(NamedTuple):
    """One measurement: who writes, and how many times the capacity is offered."""

    clients: str
    load: float


ROWS = (
    Row("etcd", 1.2),
    Row("asyncio", 1.2),
    Row("etcd", 2),
    Row("asyncio", 2),
    Row("threads", 2),
    Row("fifty stores", 2),
    Row("the proxy", 2),
    Row("Redis clients of a follower", 2),
)


@dataclass
class Call:
    """When a write began, and when it succeeded."""

    began_at: float
    succeeded_at: float = inf

    async def run(self, write: Write) -> None:
        """Write a random value, which no network can compress."""
        try:
            await write(secrets.token_hex(VALUE_BYTES // 2))
        except (ClientError, TimeoutError, redis.RedisError):
            return
        self.succeeded_at = time.monotonic()


@asynccontextmanager
async def etcd_writer(directory: Path) -> AsyncIterator[Write]:
    """Start etcd, and yield a function that writes at its leader."""
    import aetcd  # noqa: PLC0415 - it is optional

    with running(Etcd(directory, load_program=Path(), is_distant=True)) as etcd:
        async with aetcd.Client(*etcd.leader(), timeout=TIMEOUT_SECONDS) as client:

            async def write(value: str) -> None:
                try:
                    await client.put(b"key", value.encode())
                except aetcd.ClientError as error:
                    raise TimeoutError from error

            yield write


def redis_client(host: str, port: int) -> redis.asyncio.Redis:
    """Return a client that opens a connection for each call in flight, and never retries."""
    return redis.asyncio.Redis(
        host=host,
        port=port,
        socket_timeout=TIMEOUT_SECONDS,
        retry=Retry(NoBackoff(), 0),
        max_connections=10_000,
    )


@asynccontextmanager
async def our_writer(directory: Path, clients: str, lost: list[str]) -> AsyncIterator[Write]:
    """Start our servers, and yield a function that writes. Hold a lock, which may get *lost*."""
    async with AsyncExitStack() as stack:
        servers = stack.enter_context(running(MultipaxosSystem(directory, is_distant=True)))
        addresses = [f"{LOOPBACK}:{port}" for _, port in servers.endpoints.values()]
        store = stack.enter_context(connect(addresses))
        stack.enter_context(suppress(LockLostError))
        stack.enter_context(Lock(store, key="held", on_lost=lost.append))
        if clients == "threads":
            threads = stack.enter_context(ThreadPoolExecutor(10_000))
            yield lambda value: asyncio.wrap_future(threads.submit(store.set, "key", value))
        elif clients == "the proxy":
            client = redis_client(*stack.enter_context(running_proxy(directory)))
            yield partial((await stack.enter_async_context(client)).set, "key")
        elif clients == "Redis clients of a follower":
            follower = min(servers.endpoints.keys() - {servers.leader_name()})
            _, port = servers.endpoints[follower]
            client = redis_client(LOOPBACK, port)
            yield partial((await stack.enter_async_context(client)).set, "key")
        else:
            count = 50 if clients == "fifty stores" else 1
            stores = cycle(
                [await stack.enter_async_context(connect_async(addresses)) for _ in range(count)]
            )
            yield lambda value: next(stores).set("key", value)


async def measure_capacity(write: Write) -> float:
    """Return the writes per second of a few callers that each wait for their answers."""
    began_at = time.monotonic()
    calls = []

    async def keep_writing() -> None:
        while time.monotonic() < began_at + CAPACITY_SECONDS:
            call = Call(time.monotonic())
            await call.run(write)
            calls.append(call)

    await asyncio.gather(*(keep_writing() for _ in range(CAPACITY_CALLERS)))
    return sum(call.succeeded_at < inf for call in calls) / (time.monotonic() - began_at)


async def offer(write: Write, rate: float, seconds: float, tasks: asyncio.TaskGroup) -> list[Call]:
    """Begin *rate* writes a second, and return them without waiting for their ends."""
    began_at = time.monotonic()
    calls = [Call(began_at + number / rate) for number in range(int(rate * seconds))]
    for call in calls:
        await asyncio.sleep(call.began_at - time.monotonic())
        tasks.create_task(call.run(write))
    return calls


async def measure_recovery(write: Write, rate: float, tasks: asyncio.TaskGroup) -> float:
    """Return how long it takes until writes are quick again; infinity if that takes too long."""
    began_at = time.monotonic()
    calls = []
    while time.monotonic() < began_at + RECOVERY_SECONDS_MAX:
        calls += await offer(write, rate, 1, tasks)
        judged_until = time.monotonic() - QUICK_SECONDS
        slow = (
            call.began_at
            for call in calls
            if call.began_at < judged_until and call.succeeded_at > call.began_at + QUICK_SECONDS
        )
        last_slow_at = max(slow, default=began_at)
        if judged_until - last_slow_at >= CALM_SECONDS:
            return last_slow_at - began_at
    return inf


async def measure(row: Row, seconds: float, lost_locks: list[str]) -> tuple[float, float]:
    """Return the share of the capacity that succeeds in the second half, and the recovery time."""
    with scratch_directory() as directory:
        is_etcd = row.clients == "etcd"
        writer = (
            etcd_writer(directory) if is_etcd else our_writer(directory, row.clients, lost_locks)
        )
        async with writer as write, asyncio.TaskGroup() as tasks:
            capacity = await measure_capacity(write)
            calls = await offer(write, row.load * capacity, seconds, tasks)
            ended_at = time.monotonic()
            recovery_seconds = await measure_recovery(write, capacity / 2, tasks)
    successes = sum(ended_at - seconds / 2 <= call.succeeded_at < ended_at for call in calls)
    return successes / (seconds / 2) / capacity, recovery_seconds


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=20.0, type=click.FloatRange(min=1))
@click.option("--runs", default=3, type=click.IntRange(min=1))
@click.option("--only", multiple=True, type=click.Choice(sorted({row.clients for row in ROWS})))
@report.table_option
def main(seconds: float, runs: int, only: tuple[str, ...], *, rewrites: bool) -> None:
    """Measure each row on new clusters."""
    enter_network_namespace()
    rows = [row for row in ROWS if row.clients in only or not only]
    lines = []
    with added_latency(0):
        limit_rate(MEGABITS)
        for row in rows:
            lost_locks: list[str] = []
            results = [asyncio.run(measure(row, seconds, lost_locks)) for _ in range(runs)]
            share, recovery = map(median, zip(*results, strict=True))
            recovered = f"{recovery:.0f}" if recovery < inf else f"over {RECOVERY_SECONDS_MAX}"
            lost = "" if row.clients == "etcd" else str(len(lost_locks))
            lines.append((row.clients, f"{row.load:g}", f"{share:.0%}", recovered, lost))
    versions = {MultipaxosSystem.name: MultipaxosSystem.version()}
    if any(row.clients == "etcd" for row in rows):
        versions[Etcd.name] = Etcd.version()
    columns = (
        "clients",
        "offered, in capacities",
        "successful writes, of the capacity",
        "recovery, s",
        "runs that lost a lock",
    )
    method = f"{report.describe_environment(versions)}\n{report.describe_runs(runs, seconds)}"
    report.publish("overload", [report.table(columns, lines), method], rewrites=rewrites)


if __name__ == "__main__":
    main()
