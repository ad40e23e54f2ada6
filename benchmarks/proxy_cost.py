"""
What the proxy costs: ``python benchmarks/proxy_cost.py``.

The clients are redis-benchmark. They take turns at the master and at a proxy.
"""

import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.queue_loads import LOADS, RANDOM
from benchmarks.rivals.redis_benchmark import median_rates
from benchmarks.rivals.system import (
    LOOPBACK,
    START_SECONDS_MAX,
    BenchmarkError,
    ChildProcess,
    running,
    scratch_directory,
)

from multipaxos.instruments.bench.plan import Endpoint
from multipaxos.instruments.cli.server_harness import PROGRAM, free_ports, wait_until

COMMANDS = {
    "`SET`": LOADS["`SET`"],
    "`GET`": ("GET", f"key:{RANDOM}"),
    "a job's script": LOADS["a job's script"],
}
CLIENTS = 50
SHORT_TURNS = 5
"""Single-client runs are split and interleaved: disk latency drifts by more than a proxy adds."""
COLUMNS = ("load", "added for 1 client, ms", f"share of the direct rate for {CLIENTS} clients")


@contextmanager
def running_proxy(directory: Path) -> Iterator[Endpoint]:
    """Run a proxy for the cluster in *directory*, and yield its address."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    options = [f"--config={directory / 'cluster.toml'}", f"--listen={LOOPBACK}:{port}"]
    proxy = ChildProcess([*PROGRAM, "proxy", *options], directory / "proxy.log")
    try:
        if not wait_until(lambda: "is ready" in proxy.log_tail, seconds=START_SECONDS_MAX):
            raise BenchmarkError(f"The proxy did not start: {proxy.log_tail}")
        yield LOOPBACK, port
    finally:
        proxy.kill()


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=10.0, type=click.FloatRange(0.1, 3600))
@click.option("--repeat", default=3, type=click.IntRange(1, 1000))
@report.table_option
def main(seconds: float, repeat: int, *, rewrites: bool) -> None:
    """Measure each load."""
    rows = []
    with (
        scratch_directory() as directory,
        running(MultipaxosSystem(directory)) as servers,
        running_proxy(directory) as proxy,
    ):
        for title, command in COMMANDS.items():
            both = servers.leader(), proxy
            direct, proxied = median_rates(
                both,
                command,
                clients=1,
                seconds=seconds / SHORT_TURNS,
                repeat=repeat * SHORT_TURNS,
            )
            added_ms = 1000 / proxied - 1000 / direct
            direct, proxied = median_rates(
                both, command, clients=CLIENTS, seconds=seconds, repeat=repeat
            )
            rows.append((title, f"{added_ms:.2f}", f"{proxied / direct:.2f}"))
    machine = report.describe_environment({MultipaxosSystem.name: MultipaxosSystem.version()})
    method = f"{machine}\n{report.describe_runs(repeat, seconds)}"
    report.publish("proxy", [report.table(COLUMNS, rows), method], rewrites=rewrites)


if __name__ == "__main__":
    main()
