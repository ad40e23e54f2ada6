"""
What data and idleness cost, beside etcd and Redis: ``python benchmarks/costs.py``.

Each server has its own network namespace, whose interface counts its traffic. Our servers are
started by join, each beside four workers of an application. etcd and Redis have no clients.

Memory is read again six seconds after the last write. Our server keeps its recent commands, which
take up to about 80 MiB if each has an emoji. etcd's figure includes its mapped file, and its keys
have no expiry. Redis' figure omits the child that rewrites its log.

It needs etcd, redis-server, ``nsenter``, 8 GB of memory, and what compare.py needs for a distance.
"""

import base64
import json
import logging
import os
import secrets
import signal
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeAlias

import click
import redis

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import idle_application, report
from benchmarks.rivals.etcd import Etcd
from benchmarks.rivals.hosts import Host, bridged_hosts
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import (
    BenchmarkError,
    redis_version,
    require,
    running,
    scratch_directory,
)
from benchmarks.valkey_costs import megabytes_of
from harness.live.programs import Processes, try_command, wait_for
from harness.network import enter_private_network

from multipaxos import join, redis_url
from multipaxos.instruments.bench.host import read_process_usage

SERVERS = 3
REDIS_PORT = 6379
BATCH_BYTES_MAX = 2**20
BATCH_WRITES_MAX = 128
"""etcd refuses longer transactions."""
MEMORY_REST_SECONDS = 6
SETTLE_SECONDS = 15
"""The rest before idle costs are measured, in which the work of the start ends."""
DAY_SECONDS = 86_400

Write: TypeAlias = tuple[str, str, bytes, *tuple[str, ...]]
"""A Redis command with its key, its value and its options."""


class Shape(NamedTuple):
    """A kind of data. *write* returns the command with a given number."""

    write: Callable[[int], Write]
    share: float = 1.0
    """The fraction of ``--mib`` that is written."""


def _text(size: int, ending: str = "") -> bytes:
    encoded_ending = ending.encode()
    return secrets.token_hex(size // 2).encode()[len(encoded_ending) :] + encoded_ending


EMOJI = "\N{GRINNING FACE}"
SHAPES = {
    "ASCII text, 16 KiB": Shape(lambda n: ("SET", f"key{n}", _text(2**14))),
    "the same with one emoji": Shape(lambda n: ("SET", f"key{n}", _text(2**14, EMOJI))),
    "binary values, 64 KiB": Shape(lambda n: ("SET", f"key{n}", os.urandom(2**16))),
    "lists of 4 KiB texts, each with one emoji": Shape(
        lambda n: ("RPUSH", f"list{n // 500}", _text(2**12, EMOJI))
    ),
    "sessions of 124 bytes, with an expiry": Shape(
        lambda n: ("SET", f"{n:040}", os.urandom(84), "EX", str(DAY_SECONDS)), share=1 / 8
    ),
}


class Deployment(NamedTuple):
    """The process ids of a running system, and a function that stores a batch of writes in it."""

    servers: Sequence[int]
    store: Callable[[Sequence[Write]], None]
    proxies: Sequence[int] = ()
    workers: Sequence[int] = ()


Deploy: TypeAlias = Callable[[Path, Sequence[Host]], AbstractContextManager[Deployment]]


@contextmanager
def deploy_ours(application: str, folder: Path, hosts: Sequence[Host]) -> Iterator[Deployment]:
    """Run a replica of *application* on each host. The first three are the voters."""
    peers = [host.address for host in hosts[:SERVERS]]
    secret = secrets.token_hex()
    with ExitStack() as stack:
        stack.callback(kill_background_processes, folder)
        processes = stack.enter_context(Processes(folder))
        workers = []
        # In groups, because many replicas that start at once would starve each other.
        for first in range(0, len(hosts), SERVERS):
            group = hosts[first : first + SERVERS]
            for host in group:
                processes.start(
                    host.address,
                    host.command([sys.executable, "-P", idle_application.__file__, application]),
                    MULTIPAXOS_PEERS=",".join(peers),
                    MULTIPAXOS_ME=host.address,
                    MULTIPAXOS_SECRET=secret,
                    MULTIPAXOS_NEW_CLUSTER="always",
                    MULTIPAXOS_STATE_DIR=str(folder / host.address),
                )
            for host in group:
                workers += _await_workers(processes, host.address)
        clients: list[redis.Redis] = []

        def store(writes: Sequence[Write]) -> None:
            if not clients:  # Join only now, so that an idle cluster has no further client.
                joined = join(peers, me="loader", secret=secret, directory=folder / "loader")
                url = redis_url(stack.enter_context(closing(joined)), database=4)
                clients.append(stack.enter_context(redis.Redis.from_url(url, socket_timeout=None)))
            _store_in_redis(clients[0], writes)

        background = background_processes(folder)
        servers = [pid for pid, words in background.items() if "proxy" not in words]
        yield Deployment(servers, store, [*background.keys() - servers], workers)


def _await_workers(processes: Processes, name: str) -> list[int]:
    log = processes.directory / f"{name}.log"

    def are_ready() -> bool:
        output = log.read_text(encoding="utf-8")
        if "Traceback" in output:
            raise BenchmarkError(f"The replica {name} has failed: {output[-500:]}")
        return (
            output.splitlines(keepends=True).count(idle_application.READY)
            == idle_application.WORKERS
        )

    wait_for(f"the replica {name}", are_ready)
    group = processes.pid_of(name)
    return [pid for pid, words in _command_lines() if _is_worker(pid, words, group)]


def _is_worker(pid: int, words: Sequence[str], group: int) -> bool:
    return idle_application.__file__ in words and os.getpgid(pid) == group


def _command_lines() -> Iterator[tuple[int, list[str]]]:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            yield int(path.parent.name), path.read_text("utf-8", errors="replace").split("\0")


def background_processes(folder: Path) -> dict[int, list[str]]:
    """Return the servers and proxies of the replicas in *folder*, which detach themselves."""
    return {
        pid: words
        for pid, words in _command_lines()
        if "multipaxos.joining.background" in words
        and any(word.startswith(f"{folder}/") for word in words)
    }


def kill_background_processes(folder: Path) -> None:
    """Kill the servers and proxies that ``join`` has started for the replicas in *folder*."""
    for pid in background_processes(folder):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@contextmanager
def deploy_etcd(folder: Path, hosts: Sequence[Host]) -> Iterator[Deployment]:
    """Run etcd with its defaults. It stores no expiries."""
    with running(Etcd(folder, load_program=Path(), hosts=hosts)) as etcd:
        host, port = etcd.leader()

        def store(writes: Sequence[Write]) -> None:
            puts = [
                {"requestPut": {"key": _base64(key.encode()), "value": _base64(value)}}
                for _, key, value, *_ in writes
            ]
            body = json.dumps({"success": puts}).encode()
            urllib.request.urlopen(f"http://{host}:{port}/v3/kv/txn", body).close()

        yield Deployment([*etcd.target.pids.values()], store)


def _base64(content: bytes) -> str:
    return base64.b64encode(content).decode()


@contextmanager
def deploy_redis(folder: Path, hosts: Sequence[Host]) -> Iterator[Deployment]:
    """Run a Redis with two replicas, which all sync each write to disk."""
    primary = hosts[0].address
    with Processes(folder) as processes:
        servers = []
        for host in hosts:
            (folder / host.address).mkdir()
            program = ["redis-server", "--bind", host.address, "--protected-mode", "no"]
            program += ["--dir", host.address, "--save", "", "--repl-diskless-sync-delay", "0"]
            program += ["--appendonly", "yes", "--appendfsync", "always"]
            if host.address != primary:
                program += ["--replicaof", primary, str(REDIS_PORT)]
            servers.append(processes.start(host.address, host.command(program)))
        wait_for("Redis' replicas", lambda: _online_replicas(primary) == SERVERS - 1)
        with redis.Redis(primary, REDIS_PORT, socket_timeout=None) as client:
            yield Deployment(servers, partial(_store_in_redis, client))


def _online_replicas(primary: str) -> int:
    return str(try_command(primary, REDIS_PORT, "INFO", "replication")).count("online")


def _store_in_redis(client: redis.Redis, writes: Sequence[Write]) -> None:
    pipeline = client.pipeline(transaction=False)
    for write in writes:
        pipeline.execute_command(*write)  # type: ignore[no-untyped-call]
    pipeline.execute()


MEMORY_COLUMNS: dict[str, Deploy] = {
    "multipaxos": partial(deploy_ours, "django"),
    "etcd": deploy_etcd,
    "Redis": deploy_redis,
}
IDLE_ROWS: dict[str, Deploy] = {
    "the Django app": partial(deploy_ours, "django"),
    "`redis_url`": partial(deploy_ours, "redis_url"),
}
IDLE_COLUMNS = (
    "at rest",
    "hosts",
    "traffic, GB a day",
    "all servers, % of a core",
    "proxy and workers of a host, %",
    "a server, MB",
    "a proxy, MB",
)


def measure_memory(deploy: Deploy, hosts: Sequence[Host], shape: Shape, mib: int) -> str:
    """Return the largest server's growth for each byte stored: at its peak, and after a rest."""
    command, key, value, *_ = shape.write(0)
    if deploy is deploy_etcd and command != "SET":
        return "-"
    write_bytes = len(key) + len(value)
    count = int(shape.share * mib * 2**20 / write_bytes)
    batch = min(BATCH_WRITES_MAX, BATCH_BYTES_MAX // write_bytes)
    with scratch_directory() as folder, deploy(folder, hosts) as deployment:
        empty_megabytes = max(map(megabytes_of, deployment.servers))
        for first in range(0, count, batch):
            deployment.store([*map(shape.write, range(first, min(first + batch, count)))])
        time.sleep(MEMORY_REST_SECONDS)
        growths = [
            max(megabytes_of(pid, field) for pid in deployment.servers) - empty_megabytes
            for field in ("VmHWM", "VmRSS")
        ]
    return " / ".join(f"{1e6 * growth / (count * write_bytes):.2f}" for growth in growths)


def measure_rest(deploy: Deploy, hosts: Sequence[Host], seconds: float) -> tuple[str, ...]:
    """Return the cells of IDLE_COLUMNS after the first."""
    with scratch_directory() as folder, deploy(folder, hosts) as deployment:
        others = [*deployment.proxies, *deployment.workers]

        def read_counters() -> tuple[float, ...]:
            sent_bytes = sum(host.sent_bytes() for host in hosts)
            return sent_bytes, _cpu_seconds(deployment.servers), _cpu_seconds(others)

        time.sleep(SETTLE_SECONDS)
        before = read_counters()
        time.sleep(seconds)
        bytes_rate, servers_load, others_load = (
            (new - old) / seconds for old, new in zip(before, read_counters(), strict=True)
        )
        return (
            str(len(hosts)),
            f"{bytes_rate * DAY_SECONDS / 1e9:.2f}",
            f"{100 * servers_load:.1f}",
            f"{100 * others_load / len(hosts):.1f}" if others else "-",
            _largest_megabytes(deployment.servers),
            _largest_megabytes(deployment.proxies),
        )


def _cpu_seconds(pids: Sequence[int]) -> float:
    usages = [*filter(None, map(read_process_usage, pids))]
    if len(usages) < len(pids):
        raise BenchmarkError("A process has ended during the measurement.")
    return sum(usage.cpu_seconds for usage in usages)


def _largest_megabytes(pids: Sequence[int]) -> str:
    return f"{max(map(megabytes_of, pids)):.0f}" if pids else "-"


def _memory_rows(hosts: Sequence[Host], mib: int) -> Iterator[Sequence[str]]:
    for title, shape in SHAPES.items():
        cells = [measure_memory(deploy, hosts, shape, mib) for deploy in MEMORY_COLUMNS.values()]
        yield title, *cells


def _idle_rows(hosts: Sequence[Host], seconds: float) -> Iterator[Sequence[str]]:
    for count in sorted({SERVERS, len(hosts)}):
        for title, deploy in IDLE_ROWS.items():
            yield title, *measure_rest(deploy, hosts[:count], seconds)
    yield "etcd", *measure_rest(deploy_etcd, hosts[:SERVERS], seconds)
    yield "Redis", *measure_rest(deploy_redis, hosts[:SERVERS], seconds)


def _show_progress(row: Sequence[str]) -> Sequence[str]:
    click.echo(" | ".join(row), err=True)
    return row


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--mib", default=64, type=click.IntRange(min=1), help="The size of the data.")
@click.option("--seconds", default=30.0, type=click.FloatRange(min=1), help="Of each rest.")
@click.option(
    "--replicas",
    default=30,
    type=click.IntRange(SERVERS, 250),
    help="The size of our larger deployment. Each replica needs about 250 MB.",
)
@report.table_option
def main(mib: int, seconds: float, replicas: int, *, rewrites: bool) -> None:
    """Measure each figure on new servers."""
    require("redis-server", package="redis-server")
    require("etcd", package="etcd-server")
    require("nsenter", package="util-linux")
    enter_private_network()
    logging.getLogger("multipaxos").setLevel(logging.ERROR)  # It warns that we are only a client.
    with bridged_hosts(replicas) as hosts:
        memory_rows = [*map(_show_progress, _memory_rows(hosts[:SERVERS], mib))]
        idle_rows = [*map(_show_progress, _idle_rows(hosts, seconds))]
    versions = {
        MultipaxosSystem.name: MultipaxosSystem.version(),
        Etcd.name: Etcd.version(),
        "Redis": redis_version("redis-server"),
    }
    method = (
        report.describe_environment(versions),
        f"Each figure is from one run, with {mib} MiB of data or a rest of {seconds:g} s.",
    )
    memory_columns = ("memory for each byte: peak / afterwards", *MEMORY_COLUMNS)
    tables = report.table(memory_columns, memory_rows), report.table(IDLE_COLUMNS, idle_rows)
    report.publish("costs", [*tables, "\n".join(method)], rewrites=rewrites)


if __name__ == "__main__":
    main()
