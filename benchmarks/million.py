"""
What a million keys cost in time and memory: ``python benchmarks/million.py``.

One client loads them into three servers. Then a follower is killed and started again, first with
its disk and then without.
"""

import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import BenchmarkError, scratch_directory

from multipaxos.configuration.config import Config
from multipaxos.instruments.bench.admin_client import AdminClient, find_lease_holder
from multipaxos.instruments.bench.host import read_process_usage
from multipaxos.instruments.bench.plan import Endpoint
from multipaxos.instruments.cli.server_harness import LocalCluster, loopback_servers, wait_until

OPTIONS = ("--elect-master", "--quiet")
VALUE = b"x" * 100
KEYS_PER_COMMAND = 1000
SINGLE_WRITES = 500


class Cluster(LocalCluster):
    """Three servers, which may take long to start."""

    wait_seconds_max = 300.0

    def master(self) -> Endpoint:
        """Wait for a master, and return its client address."""
        endpoints = self.endpoints.values()
        master = wait_until(lambda: find_lease_holder(endpoints), seconds=self.wait_seconds_max)
        if master is None:
            raise BenchmarkError("No server became the master.")
        return master

    def load(self, count: int) -> float:
        """Set *count* keys; return the seconds that this takes."""
        with AdminClient(self.master()) as client:
            began = time.monotonic()
            for first in range(0, count, KEYS_PER_COMMAND):
                numbers = range(first, min(first + KEYS_PER_COMMAND, count))
                arguments = (item for n in numbers for item in (b"key:%09d" % n, VALUE))
                client.execute(b"MSET", *arguments)
            return time.monotonic() - began

    def write_seconds(self) -> float:
        """Return how long a write of one key takes."""
        with AdminClient(self.master()) as client:
            began = time.monotonic()
            for number in range(SINGLE_WRITES):
                client.execute(b"MSET", b"key:%09d" % (number % 100), b"%d" % number)
            return (time.monotonic() - began) / SINGLE_WRITES

    def memory_bytes(self) -> int:
        """Return the resident memory of the largest server."""
        usages = (read_process_usage(process.pid) for process in self.processes.values())
        return max(usage.memory_bytes for usage in usages if usage is not None)

    def restart_follower(self, *, loses_disk: bool) -> float:
        """Kill a follower; return the seconds from its next start until it has caught up."""
        master = self.master()
        uid = next(uid for uid, endpoint in self.endpoints.items() if endpoint != master)
        self.processes[uid].kill()
        if loses_disk:
            for file in self.config_path.with_name("state").glob(f"{uid}.*"):
                file.unlink()
        newest = _link_at(master)
        began = time.monotonic()
        self.launch([uid], OPTIONS)
        endpoint = self.endpoints[uid]
        if not wait_until(lambda: _link_at(endpoint) >= newest, seconds=self.wait_seconds_max):
            raise BenchmarkError(f"Server {uid} did not catch up.")
        return time.monotonic() - began


def _link_at(endpoint: Endpoint) -> int:
    with AdminClient(endpoint) as client:
        return int(json.loads(client.execute(b"MULTIPAXOS", b"STATUS"))["link"])


def rows(cluster: Cluster, count: int) -> Iterator[tuple[str, str]]:
    """Take each step with *count* keys, and yield its row of the table."""
    among_few = cluster.write_seconds()
    yield "loading them", f"{cluster.load(count):.0f} s"
    yield "memory of the largest server after that", f"{cluster.memory_bytes() / 1e6:,.0f} MB"
    yield "a write, relative to one among 100 keys", f"{cluster.write_seconds() / among_few:.2f}"
    yield "restart of a follower", f"{cluster.restart_follower(loses_disk=False):.1f} s"
    yield "the same after losing its disk", f"{cluster.restart_follower(loses_disk=True):.1f} s"


@click.command(help=__doc__)
@click.option("--keys", default=1_000_000, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(keys: int, *, rewrites: bool) -> None:
    """Measure once."""
    config = Config(cluster="million", servers=loopback_servers("ABC"))
    with scratch_directory() as directory, Cluster(directory, config) as cluster:
        cluster.launch(config.servers, OPTIONS)
        table = report.table((f"{keys:,} keys", "result"), rows(cluster, keys))
    machine = report.describe_environment({MultipaxosSystem.name: MultipaxosSystem.version()})
    report.publish("size", [table, machine], rewrites=rewrites)


if __name__ == "__main__":
    main()
