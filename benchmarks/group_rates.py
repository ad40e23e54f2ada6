"""
How many messages a second a group of Channels gets whole: ``python benchmarks/group_rates.py``.

One replica sends to a group that has a consumer in each of two others. Our master is killed
meanwhile, and Redis is left alone. It needs Redis.
"""

import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.costs import kill_background_processes
from benchmarks.rivals import chat_replica, report
from benchmarks.rivals.system import (
    LOOPBACK,
    BenchmarkError,
    redis_version,
    require,
    scratch_directory,
)
from harness.live.programs import Processes, try_command, wait_for

from multipaxos import connect
from multipaxos.instruments.cli.server_harness import free_ports

RATES = (150, 200, 300, 400, 600, 800, 1200, 1600, 2400, 3200)
SECONDS = 10
FAULT_AFTER_SECONDS = 2
ROLES = ("send", "receive", "receive")


def delivers_all(
    rate: int, environments: list[Mapping[str, str]], fault: Callable[[], object]
) -> bool:
    """Run a replica in each of the *environments*; return whether all messages arrive in time."""
    with ExitStack() as stack:
        replicas = []
        for role, environment in zip(ROLES, environments, strict=True):
            replica = subprocess.Popen(  # noqa: S603 - our own program
                [sys.executable, "-P", chat_replica.__file__, role, str(rate), str(SECONDS)],
                env={**os.environ, **environment},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
            )
            replicas.append(stack.enter_context(replica))
            stack.callback(replica.kill)
        for replica in replicas:
            _read_line(replica)
        for replica in replicas:
            assert replica.stdin is not None
            replica.stdin.write(b"\n")
        time.sleep(FAULT_AFTER_SECONDS)
        fault()
        counts = [int(_read_line(replica)) for replica in replicas[1:]]
    click.echo(f"{rate} a second: {counts} of {rate * SECONDS} arrived", err=True)
    return min(counts) == rate * SECONDS


def _read_line(replica: subprocess.Popen[bytes]) -> bytes:
    assert replica.stdout is not None
    if line := replica.stdout.readline():
        return line
    raise BenchmarkError("A replica has ended.")


def ours_delivers_all(rate: int) -> bool:
    """Try *rate* on three voters, and kill the master's server."""
    peers = [f"{LOOPBACK}:{port}" for port in free_ports(len(ROLES), socket.SOCK_STREAM)]
    cluster = {"MULTIPAXOS_PEERS": ",".join(peers), "MULTIPAXOS_SECRET": secrets.token_hex()}
    with scratch_directory() as folder, ExitStack() as stack:
        stack.callback(kill_background_processes, folder)
        environments: list[Mapping[str, str]] = [
            {**cluster, "MULTIPAXOS_ME": me, "MULTIPAXOS_STATE_DIR": str(folder / me)}
            for me in peers
        ]

        def kill_master() -> None:
            with connect(folder / peers[0] / "cluster.toml") as store:
                master = store.status()["master"]
            (lock_file,) = folder.glob(f"*/{master}.lock")
            os.kill(int(lock_file.read_bytes().split()[0]), signal.SIGKILL)

        return delivers_all(rate, environments, kill_master)


def redis_delivers_all(rate: int) -> bool:
    """Try *rate* on a Redis that saves nothing."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    with scratch_directory() as folder, Processes(folder) as processes:
        server = ["redis-server", "--bind", LOOPBACK, "--port", str(port), "--save", ""]
        processes.start("redis", server)
        wait_for("Redis", lambda: bool(try_command(LOOPBACK, port, "PING")))
        environment = {chat_replica.REDIS_URL_VARIABLE: f"redis://{LOOPBACK}:{port}"}
        return delivers_all(rate, [environment] * len(ROLES), fault=lambda: None)


@click.command(help=__doc__)
@report.table_option
def main(*, rewrites: bool) -> None:
    """Raise the rate of both systems in turns, until each has failed."""
    require("redis-server", package="redis-server")
    highest = {redis_delivers_all: 0, ours_delivers_all: 0}
    for lower_rate, rate in zip((0, *RATES), RATES, strict=False):
        for try_rate, reached_rate in highest.items():
            if reached_rate == lower_rate and try_rate(rate):
                highest[try_rate] = rate
    columns = ("", "channels-redis on one Redis", "our layer, while the master is killed")
    row = ("messages a second", *(f"{rate:,}" for rate in highest.values()))
    versions = {name: version(name) for name in ("multipaxos", "channels-redis")}
    method = report.describe_environment(versions | {"Redis": redis_version("redis-server")})
    report.publish("groups", [report.table(columns, [row]), method], rewrites=rewrites)


if __name__ == "__main__":
    main()
