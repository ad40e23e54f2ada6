"""
The proxy of ``redis_url`` beside a standalone proxy: ``python benchmarks/joined_proxy.py``.

Both proxies reach the same three servers, by TLS.
"""

# join() starts a server beside the calling program. redis_url() returns the URL of a local proxy,
# through which ordinary Redis clients reach the same cluster.

import secrets
import socket
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import urlsplit

import click
import psutil
import redis

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.redis_benchmark import median_rates
from benchmarks.rivals.system import LOOPBACK, START_SECONDS_MAX, scratch_directory
from benchmarks.valkey_costs import megabytes_of, succeeds
from harness.live.programs import Processes, wait_for

from multipaxos import join, redis_url
from multipaxos.instruments.cli.server_harness import free_ports

COMMANDS = (("SET", "key:__rand_int__", "x" * 64), ("GET", "key:__rand_int__"))


@click.command(help=__doc__)
@click.option("--seconds", default=2.0, type=click.FloatRange(min=0.1), show_default=True)
@click.option("--runs", default=5, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(seconds: float, runs: int, *, rewrites: bool) -> None:
    """Measure both proxies in turns."""
    *ports, port = free_ports(4, socket.SOCK_STREAM)
    peers = [f"{LOOPBACK}:{peer_port}" for peer_port in ports]
    secret = secrets.token_hex()
    rows = []
    with scratch_directory() as folder, Processes(folder) as processes, ExitStack() as stack:
        stores = [join(peers, me=me, secret=secret, directory=folder / me) for me in peers]
        *_, store = map(stack.enter_context, map(closing, stores))
        store.set("ready", "1", timeout_seconds=START_SECONDS_MAX)
        url = urlsplit(redis_url(store))
        options = "--config", f"{peers[-1]}/cluster.toml", "--listen", f"{LOOPBACK}:{port}"
        processes.start("proxy", [sys.executable, "-m", "multipaxos", "proxy", *options])
        wait_for("the proxy", lambda: succeeds(redis.Redis(LOOPBACK, port).ping))
        joined = LOOPBACK, url.port or 0
        for command in COMMANDS:
            for clients in (1, 50):
                standalone, ours = median_rates(
                    [(LOOPBACK, port), joined],
                    command,
                    clients=clients,
                    seconds=seconds,
                    repeat=runs,
                    passwords={joined: url.password or ""},
                )
                cells = f"{standalone:,.0f}", f"{ours:,.0f} ({ours / standalone:.2f})"
                rows.append((f"`{command[0]}`", str(clients), *cells))
        pid = next(
            connection.pid
            for connection in psutil.net_connections()
            if connection.laddr == joined and connection.pid
        )
        memory = f"The proxy of `redis_url` took at most {megabytes_of(pid, 'VmHWM'):.0f} MB."
    table = report.table(("commands a second", "clients", "standalone", "`redis_url`"), rows)
    method = (
        report.describe_environment({MultipaxosSystem.name: MultipaxosSystem.version()}),
        report.describe_runs(runs, seconds),
    )
    report.publish("redis-url", [table, memory, "\n".join(method)], rewrites=rewrites)


if __name__ == "__main__":
    main()
