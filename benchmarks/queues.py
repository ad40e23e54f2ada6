"""
The commands of queues and limiters, beside RedisRaft: ``python benchmarks/queues.py``.

The clients are redis-benchmark, at the leader. The systems take turns under each load.

It needs a Valkey on the PATH, and a build of https://github.com/RedisLabs/redisraft. Set REDISRAFT
to the path of redisraft.so, and REDISRAFT_SERVER to that of a redis-server 7.2.
"""

import sys
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.queue_loads import LOADS, RANDOM
from benchmarks.rivals.redis_benchmark import median_rates
from benchmarks.rivals.redis_raft import RedisRaft
from benchmarks.rivals.system import LOOPBACK, running
from benchmarks.valkey_costs import cluster

from multipaxos.valkey.child_process import find_program

COMMANDS = LOADS | {
    "`GET`": ("GET", f"key:{RANDOM}"),
    "`SET` of 16 KiB": ("SET", f"long:{RANDOM}", "x" * 2**14),
}
COLUMNS = ("requests a second", "clients", "RedisRaft", "built-in", "`multipaxos valkey`")


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--clients", default=50, type=click.IntRange(1, 1000))
@click.option("--seconds", default=10.0, type=click.FloatRange(0.1, 3600))
@click.option("--repeat", default=3, type=click.IntRange(1, 1000))
@report.table_option
def main(clients: int, seconds: float, repeat: int, *, rewrites: bool) -> None:
    """Measure each load."""
    loads = [("`SET`", 1), ("`GET`", 1), *((title, clients) for title in COMMANDS)]
    rows, ratios = [], {}
    with cluster() as servers, running(RedisRaft(servers.programs.directory)) as raft:
        valkey_url = servers.start_valkey("valkey", "--lease-reads")
        valkey = LOOPBACK, int(valkey_url.rpartition(":")[2])
        for title, count in loads:
            master = servers.addresses[servers.wait_for_master()].client.endpoint
            endpoints = raft.leader(), master, valkey
            raft_rate, *our_rates = median_rates(
                endpoints, COMMANDS[title], clients=count, seconds=seconds, repeat=repeat
            )
            cells = (f"{rate:,.0f} ({rate / raft_rate:.2f})" for rate in our_rates)
            rows.append((title, str(count), f"{raft_rate:,.0f}", *cells))
            ratios[title] = our_rates[0] / raft_rate
    program = find_program()
    versions = {kind.name: kind.version() for kind in (MultipaxosSystem, RedisRaft)}
    machine = report.describe_environment(versions | {Path(program.path).name: program.version})
    paragraphs = [
        report.table(COLUMNS, rows),
        f"{machine}\n{report.describe_runs(repeat, seconds)}",
    ]
    first, *_, last = LOADS
    headline = (
        f"With {clients} clients, RedisRaft is {1 / ratios[first]:.1f} times as fast for {first}, "
        f"and {1 / ratios[last]:.0f} times as fast for {last}."
    )
    report.publish("raft", paragraphs, rewrites=rewrites, headline=headline)


if __name__ == "__main__":
    main()
