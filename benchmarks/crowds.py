"""
Many processes that want the same thing, beside etcd: ``python benchmarks/crowds.py``.

The processes share one lock, add to one number, or all start the same schedules. It needs etcd, and
``pip install aetcd``.
"""

import asyncio
import base64
import json
import multiprocessing
import secrets
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from http.client import HTTPConnection
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from statistics import median
from threading import Barrier
from typing import Any, NamedTuple, TypeVar

import click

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

from multipaxos import ClientError, ReplicatedDict, Store, connect, join
from multipaxos.instruments.cli.server_harness import free_ports
from multipaxos.recipes import Lock, Schedule

T = TypeVar("T")

LOCK = "take one lock"
NUMBER = "add to one number"
PROCESS_COUNTS = (12, 40)
SCHEDULES = 200
SCHEDULE_WORKERS = 8
DUE_AFTER_SECONDS = 20
OBSERVED_SECONDS = 15
BARRIER_SECONDS_MAX = 120


class Client(NamedTuple):
    """The calls of one process."""

    lock: Callable[[], object]
    add: Callable[[], object]
    read_number: Callable[[], int]


class Result(NamedTuple):
    """The measurements of one workload."""

    rate: float
    longest_seconds: float
    failures: int


def our_client(addresses: Sequence[str], key: str) -> Client:
    """Connect to our servers."""
    store = connect(addresses)
    numbers = ReplicatedDict(store, "numbers/", type=int)
    shared_lock = Lock(store, key=key)

    def lock() -> None:
        with shared_lock:
            pass

    @store.atomic
    def add() -> None:
        numbers[key] = numbers.get(key, 0) + 1

    return Client(lock, add, lambda: numbers.get(key, 0))


def etcd_client(leader: tuple[str, int], key: str) -> Client:
    """Connect to etcd's *leader*."""
    import aetcd  # noqa: PLC0415 - it is optional

    run = asyncio.Runner().run
    name = key.encode()
    client = aetcd.Client(*leader)
    run(client.connect())
    lease = run(client.lease(600))
    gateway = HTTPConnection(*leader)

    def post(action: str, **body: str) -> Any:
        gateway.request("POST", f"/v3/lock/{action}", json.dumps(body))
        return json.load(gateway.getresponse())

    def lock() -> None:
        held = post("lock", name=base64.b64encode(name).decode(), lease=str(lease.id))
        post("unlock", key=held["key"])

    async def read() -> tuple[int, int]:
        entry = await client.get(name)
        return (int(entry.value), entry.mod_revision) if entry else (0, 0)

    async def add() -> None:
        step = client.transactions
        number, revision = await read()
        while True:
            put = step.put(name, b"%d" % (number + 1))
            is_done, replies = await client.transaction(
                [step.mod(name) == revision], [put], [step.get(name)]
            )
            if is_done:
                return
            text, metadata = replies[0][0]
            number = int(text)
            revision = metadata.mod_revision

    return Client(lock, lambda: run(add()), lambda: run(read())[0])


def in_processes(functions: Sequence[Callable[[], T]], start_method: str) -> list[T]:
    """Return the results of *functions*, each of which runs in a new process."""
    with ProcessPoolExecutor(len(functions), multiprocessing.get_context(start_method)) as pool:
        futures = [pool.submit(work) for work in functions]
        return [future.result() for future in futures]


def contend(
    open_client: Callable[[], Client], load: str, seconds: float, barrier: Barrier
) -> tuple[list[float], int, float, int]:
    """Repeat one call; return the latencies, failure count, elapsed time and final counter."""
    client = open_client()
    call = client.lock if load == LOCK else client.add
    waits = []
    failures = 0
    time.sleep(1.5)  # Our client looks for the master after a second.
    client.read_number()
    barrier.wait()
    began = time.monotonic()
    while (called_at := time.monotonic()) < began + seconds:
        try:
            call()
            waits.append(time.monotonic() - called_at)
        except ClientError:
            failures += 1
    elapsed = time.monotonic() - began
    barrier.wait()
    return waits, failures, elapsed, client.read_number()


def measure(
    open_client: Callable[[str], Client], load: str, process_count: int, seconds: float
) -> Result:
    """Let *process_count* processes contend for a new key."""
    with multiprocessing.Manager() as manager:
        barrier = manager.Barrier(process_count, timeout=BARRIER_SECONDS_MAX)
        work = partial(contend, partial(open_client, secrets.token_hex(4)), load, seconds, barrier)
        results = in_processes([work] * process_count, "fork")
        waits, failures, elapsed, numbers = zip(*results, strict=True)
    times = [wait for process_waits in waits for wait in process_waits]
    if load == NUMBER and not len(times) <= numbers[0] <= len(times) + sum(failures):
        raise BenchmarkError(f"{len(times)} additions have succeeded, but the sum is {numbers[0]}.")
    return Result(len(times) / max(elapsed), max(times), sum(failures))


def summary(results: Sequence[Result]) -> Result:
    """Return the median rate, the longest call and all failures of several runs."""
    rates, longest, failures = zip(*results, strict=True)
    return Result(median(rates), max(longest), sum(failures))


def compare(directory: Path, seconds: float, runs: int) -> Iterator[Sequence[str]]:
    """Yield a row for each workload and process count. The systems take turns."""
    with (
        running(MultipaxosSystem(directory)) as ours,
        running(Etcd(directory, load_program=Path())) as etcd,
    ):
        addresses = [f"{host}:{port}" for host, port in ours.endpoints.values()]
        for load in (LOCK, NUMBER):
            for process_count in PROCESS_COUNTS:
                clients = partial(our_client, addresses), partial(etcd_client, etcd.leader())
                results = [
                    measure(client, load, process_count, seconds) for client in clients * runs
                ]
                our_result = summary(results[::2])
                etcd_result = summary(results[1::2])
                ratio = our_result.rate / etcd_result.rate
                yield (
                    f"{process_count} processes {load}",
                    f"{our_result.rate:.0f} / {etcd_result.rate:.0f} ({ratio:.2f})",
                    f"{our_result.longest_seconds:.1f} / {etcd_result.longest_seconds:.1f}",
                    f"{our_result.failures} / {etcd_result.failures}",
                )


def run_schedules(open_store: Callable[[], Store], due: int) -> tuple[list[float], int]:
    """Return the delay of each job that ran in this process, and how many other calls failed."""
    delays = []
    failures = 0

    def job(due_time: datetime, _token: int) -> None:
        delays.append(time.time() - due_time.timestamp())

    with open_store() as store:
        cron = time.strftime("%S %M * * * *", time.gmtime(due))
        for number in range(SCHEDULES):
            Schedule(store, key=f"{due}/{number}", cron=cron).start(job)
        while time.time() < due + OBSERVED_SECONDS:
            try:
                store.set("visit", "1")
            except ClientError:
                failures += 1
            time.sleep(0.5)
    return delays, failures


def measure_schedules(directory: Path, runs: int) -> str:
    """Measure cron schedules that are all due at once on three replicas; return a summary."""
    peers = [f"{LOOPBACK}:{port}" for port in free_ports(3, socket.SOCK_STREAM)]
    secret = secrets.token_hex()
    replicas = [
        partial(join, peers, me=me, secret=secret, directory=directory / str(index))
        for index, me in enumerate(peers)
    ]
    workers = [replicas[number % len(replicas)] for number in range(SCHEDULE_WORKERS)]
    last_delays = []
    failures = 0
    with ExitStack() as stack:
        stores = [stack.enter_context(replica()) for replica in replicas]
        stores[0].set("ready", "1", timeout_seconds=START_SECONDS_MAX)
        for _ in range(runs):
            due = int(time.time()) + DUE_AFTER_SECONDS
            results = in_processes(
                [partial(run_schedules, worker, due) for worker in workers], "spawn"
            )
            delays = [delay for worker_delays, _ in results for delay in worker_delays]
            if len(delays) != SCHEDULES:
                raise BenchmarkError(
                    f"{len(delays)} jobs have begun in time, instead of {SCHEDULES}."
                )
            last_delays.append(max(delays))
            failures += sum(count for _, count in results)
    return (
        f"Through `join`, {SCHEDULE_WORKERS} processes start the same {SCHEDULES} schedules, all "
        f"due at once. The last job begins after {median(last_delays):.1f} s, and {failures} other "
        "calls fail."
    )


@click.command(help=__doc__)
@click.option("--seconds", default=8.0, type=click.FloatRange(min=0.1), show_default=True)
@click.option("--runs", default=3, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(seconds: float, runs: int, *, rewrites: bool) -> None:
    """Measure the lock and the number, and then the schedules."""
    try:
        versions = {name: version(name) for name in ("multipaxos", "aetcd")}
    except PackageNotFoundError:
        raise BenchmarkError("aetcd is missing: pip install aetcd") from None
    with scratch_directory() as directory:
        rows = list(compare(directory, seconds, runs))
        schedules = measure_schedules(directory, runs)
    versions[Etcd.name] = Etcd.version()
    columns = "ours / etcd (ratio)", "calls a second", "longest call of all runs, s", "failed calls"
    method = f"{report.describe_environment(versions)}\n{report.describe_runs(runs, seconds)}"
    report.publish("crowds", [report.table(columns, rows), schedules, method], rewrites=rewrites)


if __name__ == "__main__":
    main()
