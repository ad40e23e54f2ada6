"""
What listings, counts and pages cost: ``python benchmarks/listings.py``.

The first table has two clusters of ``join``, with few and with many keys. The second compares with
etcd's range reads between three hosts. With --beside, the third shows what the index costs the
writes. The systems take turns in short bursts. It needs what lone_caller.py needs, except Redis.
"""

import sys
import time
from collections.abc import Mapping
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.costs import background_processes
from benchmarks.lone_caller import (
    BURST_CALLS,
    SERVERS,
    WorkerProcess,
    etcd_worker,
    median_ms,
    our_workers,
    settle,
)
from benchmarks.rivals import report
from benchmarks.rivals.etcd import Etcd
from benchmarks.rivals.hosts import Host, bridged_hosts
from benchmarks.rivals.listing_calls import COUNT, CUSTOMER_COUNT, PAGE
from benchmarks.rivals.system import LOOPBACK, require
from harness.network import enter_private_network

from multipaxos.instruments.bench.host import read_process_usage

FEW_KEYS = 100
KEYS_BESIDE_ETCD = 10_000
"""etcd visits each key that it counts, so a larger dict would make its count much slower."""
ROUND_TRIP_MS = 2
KEYS_PER_TURN = 20_000
ONE_HOST = [Host(LOOPBACK)] * SERVERS


def prepare(workers: Mapping[str, WorkerProcess], key_counts: Mapping[str, int]) -> None:
    """Give each worker its keys and the listings, and let the servers build their indexes."""
    for name, worker in workers.items():
        worker.ask("add_keys", 0, key_counts[name])
        worker.ask("use_listings")
    settle([*workers.values()])


def compare(title: str, workers: Mapping[str, WorkerProcess], calls: list[str], bursts: int) -> str:
    """Return a table of the *calls* at two *workers*, with the ratio of the first to the second."""
    rows = []
    for call in calls:
        first, second = median_ms(call, workers, bursts).values()
        rows.append((call, f"{first:.2f}", f"{second:.2f}", f"{first / second:.2f}"))
    return report.table((title, *workers, "ratio"), rows)


def compare_sizes(key_count: int, bursts: int) -> str:
    """Return the table of the calls beside many keys and beside few."""
    key_counts = {f"{count:,} keys": count for count in (key_count, FEW_KEYS)}
    with ExitStack() as stack:
        workers = {name: stack.enter_context(our_workers(ONE_HOST)).far for name in key_counts}
        prepare(workers, key_counts)
        calls = next(iter(workers.values())).ask("call_names")
        calls.remove(CUSTOMER_COUNT)
        return compare("median ms, by the size of the large dict", workers, calls, bursts)


def compare_with_etcd(bursts: int) -> str:
    """Return the table of pages and counts between three hosts."""
    with ExitStack() as stack:
        hosts = stack.enter_context(bridged_hosts(SERVERS, round_trip_seconds=ROUND_TRIP_MS / 1000))
        workers = {
            "multipaxos": stack.enter_context(our_workers(hosts)).far,
            Etcd.name: stack.enter_context(etcd_worker(hosts)),
        }
        prepare(workers, dict.fromkeys(workers, KEYS_BESIDE_ETCD))
        title = f"median ms, with {KEYS_BESIDE_ETCD:,} keys and a round trip of {ROUND_TRIP_MS} ms"
        return compare(title, workers, [COUNT, PAGE, CUSTOMER_COUNT], bursts)


def compare_writes(key_count: int, other_python: str) -> str:
    """Return the table of loading new keys while an index is kept, beside another release."""
    with ExitStack() as stack:
        ours = stack.enter_context(our_workers(ONE_HOST)).far
        other = stack.enter_context(our_workers(ONE_HOST, other_python)).far
        settle([ours, other])
        prepare({"ours": ours}, {"ours": FEW_KEYS})
        seconds = dict.fromkeys((ours, other), 0.0)
        for start in range(0, key_count, KEYS_PER_TURN):
            for worker in seconds:
                seconds[worker] += worker.ask("add_keys", start, start + KEYS_PER_TURN)
                time.sleep(0.2)  # Its servers finish their work.
        rates = [key_count / each for each in seconds.values()]
        megabytes = [_server_bytes_max(worker) / 1e6 for worker in seconds]
        releases = [worker.ask("version") for worker in seconds]
    rows = [
        (name, f"{first:,.0f}", f"{second:,.0f}", f"{first / second:.2f}")
        for name, (first, second) in [("new keys a second", rates), ("a server, MB", megabytes)]
    ]
    return report.table((f"{key_count:,} keys, 1,000 at a time", *releases, "ratio"), rows)


def _server_bytes_max(worker: WorkerProcess) -> int:
    folder = Path(worker.ask("state_directory")).parent
    usages = filter(None, map(read_process_usage, background_processes(folder)))
    return max(usage.memory_bytes for usage in usages)


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--keys", "key_count", default=1_000_000, type=click.IntRange(min=KEYS_PER_TURN))
@click.option("--bursts", default=8, type=click.IntRange(min=1), help="Of each call and system.")
@click.option(
    "--beside",
    "other_python",
    type=click.Path(exists=True, dir_okay=False),
    metavar="OTHER_PYTHON",
    help="Compare writes with the release in this Python, which also needs Django and redis-py.",
)
@report.table_option
def main(key_count: int, bursts: int, other_python: str | None, *, rewrites: bool) -> None:
    """Measure the tables."""
    require("etcd", package="etcd-server")
    versions = {name: version(name) for name in ("multipaxos", "aetcd")}
    environment = report.describe_environment(versions | {Etcd.name: Etcd.version()})
    enter_private_network()
    tables = [compare_sizes(key_count, bursts), compare_with_etcd(bursts)]
    if other_python is not None:
        tables.append(compare_writes(key_count, other_python))
    method = f"{environment}\nEach time is the median of {bursts * BURST_CALLS:,} calls."
    report.publish("listings", [*tables, method], rewrites=rewrites)


if __name__ == "__main__":
    main()
