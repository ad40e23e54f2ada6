"""
What ``multipaxos valkey`` costs: ``python benchmarks/valkey_costs.py --help``.

Its keeper, its Valkey and three servers share the machine. ``queues.py`` has its rates. It needs
valkey-server, and 12 GB of memory for ``size``.
"""

# The keeper is the process that runs a Valkey, and stores its writes and snapshots on the servers.

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Any

import click
import redis

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import BenchmarkError, scratch_directory
from harness.live.programs import Processes, RedisCompatibleCluster, wait_for

from multipaxos.instruments.cli.server_harness import loopback_servers
from multipaxos.valkey.child_process import find_program
from multipaxos.valkey.stored_format import LogHead, StorageKeys, decode_head

FILL = "for n = ARGV[1], ARGV[2] do redis.call('SET', 'key:' .. n, redis.sha1hex(n):rep(2)) end"
KEYS_PER_SCRIPT = 5000
BASELINE_WRITES = 500
VALUE_BYTES, VALUES_PER_WRITE = 4096, 100


@click.group(help=__doc__, context_settings={"show_default": True})
def main() -> None:
    """Choose a measurement."""


@contextmanager
def cluster() -> Iterator[RedisCompatibleCluster]:
    """Run three servers."""
    with scratch_directory() as directory, Processes(directory) as processes:
        servers = RedisCompatibleCluster(processes, loopback_servers("ABC"))
        servers.start_all()
        yield servers


def machine() -> str:
    """Return a sentence on this machine and its Valkey."""
    program = find_program()
    return report.describe_environment(
        {
            MultipaxosSystem.name: MultipaxosSystem.version(),
            Path(program.path).name: program.version,
        }
    )


@main.command()
@click.option("--keys", default=1_000_000, type=click.IntRange(min=KEYS_PER_SCRIPT))
@report.table_option
def million(keys: int, *, rewrites: bool) -> None:
    """Measure the memory, a snapshot, a start from nothing and a failover, with many keys."""
    with cluster() as servers:
        url = servers.start_valkey("first")
        client: Any = redis.Redis.from_url(url, socket_timeout=None)
        for first in range(0, keys, KEYS_PER_SCRIPT):
            client.eval(FILL, 0, first, min(first + KEYS_PER_SCRIPT, keys) - 1)
        during, seconds = writes_during_a_snapshot(servers, client, keys)
        baseline = [timed(client.incr, "count") for _ in range(BASELINE_WRITES)]
        snapshot = head_of(servers).snapshot
        assert snapshot is not None
        sizes = map(megabytes_of, (servers.programs.pid_of("first"), servers.processes["A"].pid))
        valkey = megabytes_of(client.info("server")["process_id"])
        began = time.monotonic()
        standby: Any = redis.Redis.from_url(servers.start_valkey("second"), socket_timeout=None)
        start_seconds = time.monotonic() - began
        memory = "{:.0f}, {:.0f}, {:.0f} MB".format(valkey, *sizes)
        servers.programs.kill("first")
        failover_seconds = timed(wait_for, "a write", lambda: succeeds(standby.incr, "count"))
    rows = [
        ("memory of Valkey, of its keeper, and of a server", memory),
        ("a snapshot", f"{snapshot.size / 1e6:.0f} MB, stored in {seconds:.1f} s"),
        ("a lone write: median and longest", milliseconds(baseline)),
        ("the same during a snapshot", milliseconds(during)),
        ("a new keeper is ready after", f"{start_seconds:.1f} s"),
        ("writes resume after the primary is killed", f"{failover_seconds:.1f} s"),
    ]
    table = report.table((f"{keys:,} strings of 80 bytes", ""), rows)
    report.publish("valkey-million", [table, machine()], rewrites=rewrites)


@main.command()
@report.table_option
def size(*, rewrites: bool) -> None:
    """Fill a Valkey with random bytes until it refuses them, and then kill its primary."""
    with cluster() as servers:
        client: Any = redis.Redis.from_url(servers.start_valkey("first"), socket_timeout=None)
        standby: Any = redis.Redis.from_url(servers.start_valkey("second"), socket_timeout=None)
        keys = 0
        began = time.monotonic()
        with suppress(redis.OutOfMemoryError):
            while True:
                client.mset({keys + n: os.urandom(VALUE_BYTES) for n in range(VALUES_PER_WRITE)})
                keys += VALUES_PER_WRITE
        megabytes = keys * VALUE_BYTES / 1e6
        seconds = time.monotonic() - began
        peak = max(megabytes_of(servers.processes[uid].pid, "VmHWM") for uid in "ABC")
        servers.programs.kill("first")
        failover_seconds = timed(wait_for, "a reply", lambda: succeeds(standby.dbsize))
        if standby.dbsize() != keys:
            raise BenchmarkError(f"{standby.dbsize():,} of {keys:,} keys are left.")
    rows = [
        ("the first write is refused at", f"{megabytes:,.0f} MB"),
        ("loading them", f"{megabytes / seconds:.1f} MB a second"),
        ("peak memory of a server", f"{peak:,.0f} MB"),
        ("replies resume after the primary is killed", f"{failover_seconds:.1f} s"),
    ]
    table = report.table(("random values of 4 KiB, with the default quota", ""), rows)
    report.publish("valkey-size", [table, machine()], rewrites=rewrites)


@main.command()
@click.option("--count", default=3000, type=click.IntRange(min=2))
@click.option("--rounds", default=5, type=click.IntRange(min=1))
def users(count: int, rounds: int) -> None:
    """Compare a failover to one of three standbys, with one user and with many."""
    times = [(failover_with(1), failover_with(count)) for _ in range(rounds)]
    one, many = map(median, zip(*times, strict=True))
    rows = [("1", f"{one:.2f} s"), (f"{count:,}", f"{many:.2f} s ({many / one:.2f})")]
    table = report.table(("users", f"failover with three standbys, median of {rounds}"), rows)
    click.echo(f"{table}\n\n{machine()}")


def failover_with(count: int) -> float:
    """Return the seconds from killing the primary until one of *count* users has run HDEL."""
    with cluster() as servers, scratch_directory() as directory:
        path = directory / "valkey.conf"
        path.touch(0o600)
        path.write_text("".join(f"user u{n} on >p{n} ~u{n}:* +@all\n" for n in range(count)))
        *_, url = (servers.start_valkey(name, "--valkey-config", str(path)) for name in "PQRS")
        client: Any = redis.Redis.from_url(url, username="u0", password="p0", socket_timeout=None)  # noqa: S106
        client.hset("u0:cart", mapping={"a": 1, "b": 2})
        servers.programs.kill("P")
        return timed(wait_for, "a write", lambda: succeeds(client.hdel, "u0:cart", "a", "b"))


def writes_during_a_snapshot(
    servers: RedisCompatibleCluster, client: Any, keys: int
) -> tuple[list[float], float]:
    """Overwrite keys until a snapshot is due. Return write latencies during it, and its length."""
    wait_for("the last snapshot", lambda: not head_of(servers).parts.incomplete)
    first = 0
    before = head_of(servers)
    while (head := head_of(servers)).log_cost <= head.snapshot_cost:
        client.eval(FILL, 0, first, first + KEYS_PER_SCRIPT - 1)
        first = (first + KEYS_PER_SCRIPT) % keys
        before = head
    began = time.monotonic()
    times: list[float] = []
    while not times or head_of(servers).snapshot == before.snapshot:
        times += [timed(client.incr, "count") for _ in range(10)]
    seconds = time.monotonic() - began
    wait_for("the deletions", lambda: (at := head_of(servers).pieces).oldest == at.first)
    return times, seconds


def head_of(servers: RedisCompatibleCluster) -> LogHead:
    """Return the log head, which tracks log chunks (``pieces``) and snapshot chunks (``parts``)."""
    key = StorageKeys("default").head
    while (text := servers.try_command("A", "GET", key.decode())) is None:
        pass
    return decode_head(text.encode(), key) or LogHead()


def succeeds(command: Any, *arguments: object) -> bool:
    """Return whether a client's *command* gets a true reply, and no connection error."""
    try:
        return bool(command(*arguments))
    except redis.ConnectionError:
        return False


def timed(action: Any, *arguments: object) -> float:
    """Return the seconds that a call takes."""
    began = time.monotonic()
    action(*arguments)
    return time.monotonic() - began


def milliseconds(times: list[float]) -> str:
    """Return the median and the longest of *times*."""
    return f"{1000 * median(times):.1f} and {1000 * max(times):.0f} ms"


def megabytes_of(pid: int, field: str = "VmRSS") -> float:
    """Return the resident memory of a process, or another *field* of its status."""
    status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
    return int(status.partition(f"{field}:")[2].split()[0]) * 1024 / 1e6


if __name__ == "__main__":
    main()
