"""
Atomic functions beside PySyncObj: ``python benchmarks/objects.py``. It needs ``pysyncobj``.

Three processes each embed a server, and book seats. With a hot key, each booking also adds to the
takings. PySyncObj has timers of 1 ms instead of 50 and 100 ms, and a journal that it never syncs.
"""

import asyncio
import logging
import multiprocessing
import os
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, MutableMapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Any

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import BenchmarkError, scratch_directory

from multipaxos import BlockingReplicatedValue, ReplicatedDict, ReplicatedValue
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import loopback_servers

TASKS = "asyncio"
FULL = "asyncio, 200,000 seats"
THREADS = "threads"
PYSYNCOBJ = "PySyncObj"
LOADS = [(callers, is_hot) for is_hot in (False, True) for callers in (1, 32)]
"""The callers in each process, and whether they share a key."""
SETTLE_SECONDS = 3


@dataclass
class Booking:
    """What is stored for a seat."""

    who: str
    price: Decimal


def book(
    seats: MutableMapping[str, Booking],
    takings: MutableMapping[str, Decimal],
    seat: str,
    booking: Booking,
    *,
    is_hot: bool,
) -> None:
    """Book *seat*. Both systems run this function."""
    if seat in seats:
        raise ValueError("taken")
    seats[seat] = booking
    if is_hot:
        takings["all"] = takings.get("all", Decimal(0)) + booking.price


Functions = tuple[Callable[..., Any], Callable[[], Any]]
"""A function that books a seat, and an async function that returns the takings (total revenue)."""


async def start_ours(system: str, uid: str, config: Config) -> Functions:
    """Start one of our servers in this process."""
    kind = BlockingReplicatedValue if system == THREADS else ReplicatedValue
    store = kind(uid, config, directory="state", master=True, timeout_seconds=60)
    seats = ReplicatedDict(store, "seats/", type=Booking)
    takings = ReplicatedDict(store, "takings/", type=Decimal)
    total: Callable[[], Any] = store.atomic(lambda: takings.get("all", 0))
    if isinstance(store, BlockingReplicatedValue):
        store.start()
        store.wait_until_ready()
        total = partial(asyncio.to_thread, total)
    else:
        await store.start()
        await store.wait_until_ready()
        for row in range(200 if (system, uid) == (FULL, "A") else 0):
            await store.set_many({f"seats/{row}-{n}": '{"who":"","price":1}' for n in range(1000)})
    return store.atomic(partial(book, seats, takings)), total


def start_pysyncobj(uid: str, config: Config) -> Functions:
    """Start a member of PySyncObj in this process."""
    from pysyncobj import SyncObj, SyncObjConf, replicated  # noqa: PLC0415 - optional

    class Hall(SyncObj):  # type: ignore[misc]
        def __init__(self) -> None:
            peers = {name: str(server.peer) for name, server in config.servers.items()}
            files = {"journalFile": f"{uid}.journal", "fullDumpFile": f"{uid}.dump"}
            tuned = SyncObjConf(autoTickPeriod=0.001, appendEntriesPeriod=0.001, **files)
            super().__init__(peers.pop(uid), [*peers.values()], tuned)
            self.seats: dict[str, Booking] = {}
            self.takings: dict[str, Decimal] = {}

        @replicated  # type: ignore[untyped-decorator]
        def book(self, seat: str, booking: Booking, *, is_hot: bool) -> None:
            book(self.seats, self.takings, seat, booking, is_hot=is_hot)

    logging.disable()  # It warns of its own log many times a second.
    hall = Hall()
    loop = asyncio.get_running_loop()

    async def call(seat: str, booking: Booking, *, is_hot: bool) -> None:
        done = loop.create_future()

        def on_result(_result: object, error: int) -> None:
            loop.call_soon_threadsafe(done.set_result, error)

        hall.book(seat, booking, is_hot=is_hot, callback=on_result)
        if await done:
            # Its leader has changed, so the seat may or may not be booked.
            await call(f"{seat}+", booking, is_hot=is_hot)

    return call, lambda: asyncio.sleep(0, hall.takings.get("all", 0))


async def load(system: str, call: Callable[..., Any], callers: int, seconds: float) -> list[float]:
    """Let *callers* book for *seconds*; return how long each call took."""
    waits = []
    end = time.monotonic() + seconds

    def calls() -> Iterator[Any]:
        while (began := time.monotonic()) < end:
            yield call(os.urandom(8).hex(), Booking("Ada", Decimal(1)))
            waits.append(time.monotonic() - began)

    async def task() -> None:
        for pending in calls():
            await pending

    if system == THREADS:
        with ThreadPoolExecutor(callers) as threads:
            list(threads.map(lambda _: list(calls()), range(callers)))
    else:
        await asyncio.gather(*(task() for _ in range(callers)))
    return waits


def member(system: str, uid: str, config: Config, directory: Path, parent: Connection) -> None:
    """Run each workload that *parent* sends, and reply with the latencies and the takings."""

    async def serve() -> None:
        if system == PYSYNCOBJ:
            call, total = start_pysyncobj(uid, config)
        else:
            call, total = await start_ours(system, uid, config)
        await asyncio.sleep(SETTLE_SECONDS)
        while True:
            callers, is_hot, seconds = await asyncio.to_thread(parent.recv)
            waits = await load(system, partial(call, is_hot=is_hot), callers, seconds)
            parent.send((waits, await total()))

    os.chdir(directory)
    asyncio.run(serve())


@contextmanager
def members(system: str) -> Iterator[Callable[..., list[Any]]]:
    """Run three members; yield a function that gives all a load, and returns their answers."""
    config = Config(cluster="hall", servers=loopback_servers("ABC"))
    pipes: list[Connection] = []

    def run_load(*parameters: object) -> list[Any]:
        for pipe in pipes:
            pipe.send(parameters)
        return [pipe.recv() for pipe in pipes]

    with scratch_directory() as directory, ExitStack() as stack:
        for uid in config.servers:
            near, far = multiprocessing.Pipe()
            arguments = system, uid, config, directory, far
            process = multiprocessing.get_context("fork").Process(target=member, args=arguments)
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            far.close()
            pipes.append(near)
        yield run_load


def measure(system: str, seconds: float) -> Iterator[tuple[float, float]]:
    """Yield the rate and the longest wait under each load, and then check our takings."""
    with members(system) as run_load:
        idle = (1, False, 0)  # One caller, no hot key, zero seconds.
        expected = 0
        run_load(*idle)
        for callers, is_hot in LOADS:
            began = time.monotonic()
            replies = run_load(callers, is_hot, seconds)
            waits = [wait for member_waits, _ in replies for wait in member_waits]
            yield len(waits) / (time.monotonic() - began), max(waits)
            expected += len(waits) * is_hot
        if system != PYSYNCOBJ and {total for _, total in run_load(*idle)} != {expected}:
            raise BenchmarkError(f"The takings are wrong with {system}.")


@click.command(help=__doc__)
@click.option("--seconds", default=10.0, type=click.FloatRange(min=0.1), show_default=True)
@click.option("--runs", default=3, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(seconds: float, runs: int, *, rewrites: bool) -> None:
    """Let the systems take turns."""
    try:
        versions = {
            MultipaxosSystem.name: MultipaxosSystem.version(),
            PYSYNCOBJ: version("pysyncobj"),
        }
    except PackageNotFoundError:
        raise BenchmarkError("PySyncObj is missing: pip install pysyncobj") from None
    results_by_system = defaultdict(list)
    for system in (PYSYNCOBJ, TASKS, FULL, THREADS) * runs:
        results_by_system[system].append([*measure(system, seconds)])
    rates = {
        system: [median(rate for rate, _ in column) for column in zip(*results, strict=True)]
        for system, results in results_by_system.items()
    }
    rows = []
    for system, results in results_by_system.items():
        pairs = zip(rates[system], rates[PYSYNCOBJ], strict=True)
        longest = max(wait for result in results for _, wait in result)
        rows.append((system, *(f"{a:,.0f} ({a / b:.2f})" for a, b in pairs), f"{longest:.2f} s"))
    loads = [f"{3 * callers} callers{', hot key' * is_hot}" for callers, is_hot in LOADS]
    table = report.table(("calls a second (ratio)", *loads, "longest call"), rows)
    method = report.describe_runs(runs, seconds)
    paragraphs = [table, f"{report.describe_environment(versions)}\n{method}"]
    report.publish("objects", paragraphs, rewrites=rewrites)


if __name__ == "__main__":
    main()
