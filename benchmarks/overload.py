"""
What an overloaded cluster still gets done, beside etcd: ``python benchmarks/overload.py``.

In the first table, the servers share one thin link. Writes begin on schedule, whether or not
earlier ones have ended. After the overload, half of the capacity is offered. In the second table,
the disks are slow, and each caller writes again when it has an answer. A write fails after five
seconds.

On the thin link, a follower that falls behind may stay behind until the overload ends. Each packet
that the other follower loses then delays all writes, which is why single runs differ so much.

It needs etcd, ``tc``, a C compiler, ``pip install aetcd redis``, and what compare.py needs for a
distance.
"""

import asyncio
import json
import os
import secrets
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle, groupby
from math import inf
from operator import attrgetter
from pathlib import Path
from statistics import median
from typing import ClassVar

import click
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.proxy_cost import running_proxy
from benchmarks.rivals import report
from benchmarks.rivals.etcd import Etcd
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import LOOPBACK, BenchmarkError, running, scratch_directory
from harness.latency import added_latency, limit_rate
from harness.network import enter_private_network
from harness.slow_disk import slow_syncs

from multipaxos import ClientError, connect, connect_async
from multipaxos.instruments.cli.server_harness import PROGRAM
from multipaxos.recipes import Lock, LockLostError

SOURCE = Path(__file__).resolve().parents[1] / "src"
MEGABITS = 4
VALUE_BYTES = 2000
PAGE_BYTES = 5000
"""The size of a value while the disks are slow."""
TIMEOUT_SECONDS = 5
CAPACITY_CALLERS = 16
CAPACITY_SECONDS = 4
RECOVERY_SECONDS_MAX = 30
QUICK_SECONDS = 1
CALM_SECONDS = 3
"""The cluster has recovered once all writes that begin within this time have been quick."""

Write = Callable[[str], Awaitable[object]]
Figures = list[float]


@dataclass(frozen=True)
class ThinLinkRow:
    """Who writes over a thin link, and how many times its capacity they offer."""

    COLUMNS: ClassVar = (
        "clients",
        "offered, in capacities",
        "successful writes, of the capacity",
        "recovery, s",
        "runs that lost a lock",
    )
    clients: str
    load: float

    @property
    def kinds(self) -> list[str]:
        """The kinds of clients."""
        return [self.clients]

    @property
    def heading(self) -> list[str]:
        """The cells that name the row."""
        return [self.clients, f"{self.load:g}"]

    async def measure(self, seconds: float) -> Figures:
        """Return the figures of one run."""
        return await measure_thin_link(self, seconds)

    def describe(self, runs: Sequence[Figures]) -> list[str]:
        """Return the cells that sum up the *runs*."""
        shares, recoveries, lost_locks = zip(*runs, strict=True)
        recovery = median(recoveries)
        return [
            f"{median(shares):.0%}",
            f"{recovery:.0f}" if recovery < inf else f"over {RECOVERY_SECONDS_MAX}",
            "" if self.clients == "etcd" else str(sum(map(bool, lost_locks))),
        ]


@dataclass(frozen=True)
class SlowDiskRow:
    """How long a sync takes, and how many callers of each kind keep writing."""

    COLUMNS: ClassVar = ("a sync, ms", "callers", "writes a second", "failed writes in all runs")
    sync_seconds: float
    callers: dict[str, int]

    @property
    def kinds(self) -> list[str]:
        """The kinds of clients."""
        return list(self.callers)

    @property
    def heading(self) -> list[str]:
        """The cells that name the row."""
        crowds = (f"{clients}: {count}" for clients, count in self.callers.items())
        return [f"{1000 * self.sync_seconds:g}", "; ".join(crowds)]

    async def measure(self, seconds: float) -> Figures:
        """Return the figures of one run."""
        return await measure_slow_disks(self, seconds)

    def describe(self, runs: Sequence[Figures]) -> list[str]:
        """Return the cells that sum up the *runs*."""
        *rates, failures = zip(*runs, strict=True)
        return ["; ".join(f"{median(each):.1f}" for each in rates), str(sum(failures))]


Row = ThinLinkRow | SlowDiskRow
PROXY = "the proxy"
AT_MASTER = "Redis clients of the master"
AT_FOLLOWER = "Redis clients of a follower"
ROWS: tuple[Row, ...] = (
    ThinLinkRow("etcd", 1.2),
    ThinLinkRow("asyncio", 1.2),
    ThinLinkRow("etcd", 2),
    ThinLinkRow("asyncio", 2),
    ThinLinkRow("threads", 2),
    ThinLinkRow("fifty stores", 2),
    ThinLinkRow(PROXY, 2),
    ThinLinkRow(AT_FOLLOWER, 2),
    SlowDiskRow(0.2, {PROXY: 64}),
    SlowDiskRow(0.2, {AT_MASTER: 64}),
    SlowDiskRow(0.2, {AT_FOLLOWER: 64}),
    SlowDiskRow(0.2, {"asyncio": 64}),
    SlowDiskRow(0.1, {AT_MASTER: 120, "asyncio": 1}),
    SlowDiskRow(0.1, {AT_MASTER: 120, PROXY: 64}),
)


@dataclass
class Call:
    """When a write began, and when it succeeded."""

    began_at: float
    succeeded_at: float = inf

    async def run(self, write: Write, size: int) -> None:
        """Write a random value of this *size*, which no network can compress."""
        try:
            await write(secrets.token_hex(size // 2))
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
async def our_writer(
    directory: Path, servers: MultipaxosSystem, clients: str
) -> AsyncIterator[Write]:
    """Yield a function that writes to *servers* as this kind of *clients* does."""
    addresses = addresses_of(servers)
    async with AsyncExitStack() as stack:
        if clients == "threads":
            store = stack.enter_context(connect(addresses))
            threads = stack.enter_context(ThreadPoolExecutor(10_000))
            yield lambda value: asyncio.wrap_future(threads.submit(store.set, "key", value))
        elif clients in ("asyncio", "fifty stores"):
            count = 50 if clients == "fifty stores" else 1
            stores = cycle(
                [await stack.enter_async_context(connect_async(addresses)) for _ in range(count)]
            )
            yield lambda value: next(stores).set("key", value)
        else:
            if clients == PROXY:
                address = stack.enter_context(running_proxy(directory))
            else:
                address = servers.leader() if clients == AT_MASTER else servers.follower()
            client = await stack.enter_async_context(redis_client(*address))
            yield partial(client.set, "key")


def addresses_of(servers: MultipaxosSystem) -> list[str]:
    """Return the addresses for a store."""
    return [f"{LOOPBACK}:{port}" for _, port in servers.endpoints.values()]


@asynccontextmanager
async def writer_beside_lock(
    directory: Path, clients: str, lost: list[str]
) -> AsyncIterator[Write]:
    """Start our servers, and yield a function that writes. Hold a lock, which may get *lost*."""
    with (
        running(MultipaxosSystem(directory, is_distant=True)) as servers,
        connect(addresses_of(servers)) as store,
        suppress(LockLostError),
        Lock(store, key="held", on_lost=lost.append),
    ):
        async with our_writer(directory, servers, clients) as write:
            yield write


async def keep_writing(write: Write, *, callers: int, seconds: float, size: int) -> list[Call]:
    """Return the calls of *callers* that each write again as soon as they have an answer."""
    ends_at = time.monotonic() + seconds
    calls = []

    async def run_caller() -> None:
        while time.monotonic() < ends_at:
            call = Call(time.monotonic())
            await call.run(write, size)
            calls.append(call)

    await asyncio.gather(*(run_caller() for _ in range(callers)))
    return calls


async def measure_capacity(write: Write) -> float:
    """Return the writes per second of a few callers that each wait for their answers."""
    began_at = time.monotonic()
    calls = await keep_writing(
        write, callers=CAPACITY_CALLERS, seconds=CAPACITY_SECONDS, size=VALUE_BYTES
    )
    return sum(call.succeeded_at < inf for call in calls) / (time.monotonic() - began_at)


async def offer(write: Write, rate: float, seconds: float, tasks: asyncio.TaskGroup) -> list[Call]:
    """Begin *rate* writes a second, and return them without waiting for their ends."""
    began_at = time.monotonic()
    calls = [Call(began_at + number / rate) for number in range(int(rate * seconds))]
    for call in calls:
        await asyncio.sleep(call.began_at - time.monotonic())
        tasks.create_task(call.run(write, VALUE_BYTES))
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


async def measure_thin_link(row: ThinLinkRow, seconds: float) -> Figures:
    """
    Return the share of the capacity that succeeds in the second half, and the recovery time.

    The third figure is 1 if the lock was lost.
    """
    lost_locks: list[str] = []
    with added_latency(0), scratch_directory() as directory:
        limit_rate(MEGABITS)
        if row.clients == "etcd":
            writer = etcd_writer(directory)
        else:
            writer = writer_beside_lock(directory, row.clients, lost_locks)
        async with writer as write, asyncio.TaskGroup() as tasks:
            capacity = await measure_capacity(write)
            calls = await offer(write, row.load * capacity, seconds, tasks)
            ended_at = time.monotonic()
            recovery_seconds = await measure_recovery(write, capacity / 2, tasks)
    share = rate_in_second_half(calls, ended_at=ended_at, seconds=seconds) / capacity
    return [share, recovery_seconds, len(lost_locks)]


async def measure_slow_disks(row: SlowDiskRow, seconds: float) -> Figures:
    """Return the writes per second of each kind of clients in the second half, and all failures."""
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(scratch_directory())
        variables = slow_syncs(directory, row.sync_seconds)
        program = ("env", *map("=".join, variables.items()), *PROGRAM)
        servers = stack.enter_context(running(MultipaxosSystem(directory, program=program)))
        loads = []
        for clients, callers in row.callers.items():
            write = await stack.enter_async_context(our_writer(directory, servers, clients))
            loads.append(keep_writing(write, callers=callers, seconds=seconds, size=PAGE_BYTES))
        ended_at = time.monotonic() + seconds
        crowds = await asyncio.gather(*loads)
    rates = [rate_in_second_half(calls, ended_at=ended_at, seconds=seconds) for calls in crowds]
    failures = sum(call.succeeded_at == inf for calls in crowds for call in calls)
    return [*rates, failures]


def rate_in_second_half(calls: list[Call], *, ended_at: float, seconds: float) -> float:
    """Return the successes per second in the second half of a load that took *seconds*."""
    successes = sum(ended_at - seconds / 2 <= call.succeeded_at < ended_at for call in calls)
    return successes / (seconds / 2)


def measure_side_by_side(row: Row, sources: Sequence[Path], seconds: float) -> list[Figures]:
    """Measure *row* with the code in each of the *sources* at once, each in its own network."""
    command = [sys.executable, __file__, f"--row={ROWS.index(row)}", f"--seconds={seconds}"]

    def measure(source: Path) -> Figures:
        paths = filter(None, (str(source), os.environ.get("PYTHONPATH")))
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
        child = subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=False)  # noqa: S603
        if child.returncode:
            raise BenchmarkError(f"The row {row} failed with the code in {source}.")
        figures: Figures = json.loads(child.stdout)
        return figures

    with ThreadPoolExecutor() as threads:
        return list(threads.map(measure, sources))


def measure_line(row: Row, sources: Sequence[Path], *, seconds: float, runs: int) -> list[str]:
    """Return the cells of *row*. The figures of a second source follow in brackets."""
    if "etcd" in row.kinds:
        sources = sources[:1]
    results = [measure_side_by_side(row, sources, seconds) for _ in range(runs)]
    click.echo(f"{row}: {results}", err=True)
    cells, *others = map(row.describe, zip(*results, strict=True))
    for other_cells in others:
        cells = [f"{cell} ({other})" for cell, other in zip(cells, other_cells, strict=True)]
    return [*row.heading, *cells]


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=20.0, type=click.FloatRange(min=1))
@click.option("--runs", default=3, type=click.IntRange(min=1))
@click.option(
    "--only",
    multiple=True,
    type=click.Choice(sorted({kind for row in ROWS for kind in row.kinds})),
)
@click.option(
    "--beside",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="The folder src of another release, whose figures then follow in brackets.",
)
@click.option("--row", "row_number", type=int, hidden=True)
def main(
    seconds: float,
    runs: int,
    only: tuple[str, ...],
    beside: Path | None,
    row_number: int | None,
) -> None:
    """Measure each row on new clusters."""
    if row_number is not None:
        enter_private_network()
        click.echo(json.dumps(asyncio.run(ROWS[row_number].measure(seconds))))
        return
    if beside and not (beside / "multipaxos").is_dir():
        raise BenchmarkError(f"There is no package multipaxos in {beside}.")
    sources = [SOURCE, beside] if beside else [SOURCE]
    rows = [row for row in ROWS if not only or set(only).intersection(row.kinds)]
    measure = partial(measure_line, sources=sources, seconds=seconds, runs=runs)
    tables = [
        report.table(columns, map(measure, group))
        for columns, group in groupby(rows, attrgetter("COLUMNS"))
    ]
    versions = {MultipaxosSystem.name: MultipaxosSystem.version()}
    if any("etcd" in row.kinds for row in rows):
        versions[Etcd.name] = Etcd.version()
    method = f"{report.describe_environment(versions)}\n{report.describe_runs(runs, seconds)}"
    click.echo("\n\n".join([*tables, method]))


if __name__ == "__main__":
    main()
