"""
What the proxy costs: ``python benchmarks/proxy_cost.py``.

The clients are redis-benchmark. They take turns at the master, at a proxy, and at a forwarder that
only passes bytes on to the master. That one shows what any further process costs.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.queues import compare
from benchmarks.rivals import report
from benchmarks.rivals.ours import Ours
from benchmarks.rivals.queue_loads import LOADS, RANDOM
from benchmarks.rivals.system import System

from multipaxos.configuration.address import Address
from multipaxos.instruments.bench.machine import this_machine
from multipaxos.instruments.bench.plan import Content, Load, LoadPlan
from multipaxos.instruments.cli.processes import PROGRAM, interrupt_once, loopback_servers

FORWARDER = Path(__file__).with_name("rivals") / "forwarder.py"
HEADINGS = (
    "load",
    "1 client, ms: direct; added (by a forwarder)",
    "50 clients, per second: direct; share (a forwarder's)",
    "processor time with 50, µs: direct; with the proxy",
)


def start_both(servers: System, directory: Path, stack: ExitStack) -> list[Any]:
    """Start a proxy and a forwarder, and return what :func:`compare` needs of each."""
    at_proxy, at_forwarder = (one.client for one in loopback_servers("PF").values())
    plan = LoadPlan(addresses=(), load=Load(), content=Content(), warm_up_seconds=0, seconds=0)
    ((_, masters_port),) = servers.plan(plan, everywhere=False).addresses
    proxy = [*PROGRAM, "proxy", f"--config={directory / 'cluster.toml'}", f"--listen={at_proxy}"]
    forwarder = [sys.executable, "-P", str(FORWARDER), str(at_forwarder.port), str(masters_port)]
    return [
        _start("proxy", proxy, at_proxy, servers, stack),
        _start("forwarder", forwarder, at_forwarder, servers, stack),
    ]


def _start(name: str, words: list[str], address: Address, servers: System, stack: ExitStack) -> Any:
    process = stack.enter_context(subprocess.Popen(words, stdout=subprocess.PIPE, text=True))  # noqa: S603 - ourselves
    stack.callback(process.communicate)
    stack.callback(process.terminate)
    if not any("is ready" in line for line in process.stdout or ()):
        raise click.ClickException(f"The {name} did not start.")
    return SimpleNamespace(
        name=name,
        plan=lambda plan, **_: replace(plan, addresses=(address.endpoint,)),
        target=SimpleNamespace(pids={**servers.target.pids, name: process.pid}),
    )


def measure(directory: Path, seconds: float, repeat: int) -> str:
    """Print the table row by row, and return it."""
    lines = [f"| {' | '.join(HEADINGS)} |", "|---" * len(HEADINGS) + "|"]
    click.echo("\n".join(lines))
    with Ours(directory) as servers, ExitStack() as stack:
        servers.start()
        systems = [servers, *start_both(servers, directory, stack)]
        for title, command in {**LOADS, "`GET`": ("GET", f"key:{RANDOM}")}.items():
            # The disk's speed drifts by more than the proxy adds, so the turns are short.
            alone = compare(systems, command, 1, seconds=seconds / 5, repeat=5 * repeat).values()
            near, far, floor = (1000 / one.rate for one in alone)
            together = compare(systems, command, 50, seconds=seconds, repeat=repeat)
            direct, proxied, forwarded = together.values()
            lines.append(
                f"| {title} | {near:.2f}; {far - near:.2f} ({floor - near:.2f}) "
                f"| {direct.rate:,.0f}; {proxied.rate / direct.rate:.2f} "
                f"({forwarded.rate / direct.rate:.2f}) "
                f"| {direct.microseconds:,.0f}; {proxied.microseconds:,.0f} |"
            )
            click.echo(lines[-1])
    return "\n".join(lines)


@click.command(help=__doc__)
@click.option("--seconds", default=1.0, type=click.FloatRange(0.1, 3600), show_default=True)
@click.option("--repeat", default=5, type=click.IntRange(1, 1000), show_default=True)
@click.option("--table", is_flag=True, help="Rewrite the table in benchmarks/README.md.")
def main(seconds: float, repeat: int, *, table: bool) -> None:
    """Measure each load."""
    if shutil.which("redis-benchmark") is None:
        raise click.ClickException("This needs redis-benchmark: apt install redis-tools.")
    interrupt_once()
    with tempfile.TemporaryDirectory(prefix="multipaxos-proxy-") as name:
        machine, load = this_machine(Path(name)), os.getloadavg()[0]
        text = measure(Path(name), seconds=seconds, repeat=repeat)
    versions = {Ours.name: Ours.version()}
    method = report.method(machine, versions, seconds=seconds, repeat=repeat, load_before=load)
    click.echo(f"\n{method}")
    if table:
        page = Path(__file__).with_name("README.md")
        report.rewrite(page, "proxy-cost", report.paragraphs(text, method))


if __name__ == "__main__":
    main()
