"""
What queues and limiters send, beside RedisRaft and one Redis: ``python benchmarks/queues.py``.

The clients are redis-benchmark, at the leader. The systems take turns under each load.
"""

import csv
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.one_redis import OneRedis
from benchmarks.rivals.ours import Ours
from benchmarks.rivals.queue_loads import BULK_LOADS, FLOORS, KEYS, LOADS
from benchmarks.rivals.redis_raft import RedisRaft
from benchmarks.rivals.system import RivalError, System

from multipaxos.instruments.bench.admin_client import AdminClient
from multipaxos.instruments.bench.machine import this_machine, usage_of
from multipaxos.instruments.bench.plan import BenchError, Content, Load, LoadPlan
from multipaxos.instruments.cli.processes import interrupt_once

CLIENTS = (1, 50)
WARM_UP_REQUESTS = 40
"""For each client. Their rate tells how many requests fill a round."""


class Round(NamedTuple):
    """The *rate* of requests, and the processor time of all servers for each, in *microseconds*."""

    rate: float
    microseconds: float


def run(system: System, command: Sequence[str], clients: int, requests: int) -> Round:
    """Have *clients* send *command* to the leader of *system*, so many times in all."""
    plan = LoadPlan(addresses=(), load=Load(), content=Content(), warm_up_seconds=0, seconds=0)
    ((host, port),) = system.plan(plan, everywhere=False).addresses
    if command[0] == "EVAL":
        with AdminClient((host, port)) as admin:
            digest = admin.ask(b"SCRIPT", b"LOAD", command[1].encode())
        command = ("EVALSHA", digest.decode(), *command[2:])
    options = {"-h": host, "-p": port, "-c": clients, "-n": requests, "-r": KEYS}
    words = [str(word) for option in options.items() for word in option]
    before = _cpu_seconds(system)
    # It stops at the first error, so a quick refusal cannot count as a request.
    done = subprocess.run(  # noqa: S603 - the program and its arguments stand here
        ["redis-benchmark", *words, "--csv", *command],  # noqa: S607
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise RivalError(f"{system.name} failed at {command[0]}: {done.stderr.strip()}")
    (row,) = csv.DictReader(done.stdout.splitlines())
    return Round(float(row["rps"]), 1e6 * (_cpu_seconds(system) - before) / requests)


def _cpu_seconds(system: System) -> float:
    """Return the processor time of the servers and of their child processes."""
    pids = [*system.target.pids.values()]
    children = [Path(f"/proc/{pid}/task/{pid}/children").read_text("ascii") for pid in pids]
    pids += map(int, " ".join(children).split())
    return sum(usage.cpu_seconds for usage in map(usage_of, pids) if usage is not None)


def compare(
    systems: Sequence[System], command: Sequence[str], clients: int, *, seconds: float, repeat: int
) -> dict[str, Round]:
    """Return the medians of each system, which take turns of about so many *seconds*."""
    warm_up = WARM_UP_REQUESTS * (clients + 4)
    sizes = [
        max(clients, int(seconds * run(one, command, clients, warm_up).rate)) for one in systems
    ]
    rounds = [
        [run(system, command, clients, size) for system, size in zip(systems, sizes, strict=True)]
        for _ in range(repeat)
    ]
    return {
        system.name: Round(*map(median, zip(*own, strict=True)))
        for system, own in zip(systems, zip(*rounds, strict=True), strict=True)
    }


def cells(found: Mapping[str, Round]) -> Iterator[str]:
    """Yield the rates, each rival's with our share of it; then the processor times."""
    ours = found[Ours.name].rate
    for name, (rate, _) in found.items():
        yield f"{rate:,.0f}" if name == Ours.name else f"{rate:,.0f} ({ours / rate:.2f})"
    yield "; ".join(f"{microseconds:,.0f}" for _, microseconds in found.values())


def measure(kinds: Sequence[type[System]], directory: Path, seconds: float, repeat: int) -> str:
    """Print the table row by row, and return it."""
    lines = []

    def add(*row: str) -> None:
        lines.append(f"| {' | '.join(row)} |")
        click.echo(lines[-1])

    with ExitStack() as stack:
        systems = []
        for kind in kinds:
            (directory / kind.name).mkdir()
            systems.append(stack.enter_context(kind(directory / kind.name)))
            systems[-1].start()
        headings = ("load", "clients", *(kind.name for kind in kinds), "processor time, µs")
        add(*headings)
        add(*["---"] * len(headings))
        for title, command in (LOADS | FLOORS | BULK_LOADS).items():
            for clients in (1,) if title in BULK_LOADS else CLIENTS:
                found = compare(systems, command, clients, seconds=seconds, repeat=repeat)
                add(title, str(clients), *cells(found))
    return "\n".join(lines)


@click.command(help=__doc__)
@click.option("--seconds", default=1.5, type=click.FloatRange(0.1, 3600), show_default=True)
@click.option("--repeat", default=5, type=click.IntRange(1, 1000), show_default=True)
@click.option("--table", is_flag=True, help="Rewrite the table in benchmarks/README.md.")
def main(seconds: float, repeat: int, *, table: bool) -> None:
    """Compare the systems that are installed."""
    if shutil.which("redis-benchmark") is None:
        raise click.ClickException("This needs redis-benchmark: apt install redis-tools.")
    kinds: list[type[System]] = []
    for kind in (Ours, RedisRaft, OneRedis):
        if (missing := kind.missing()) is None:
            kinds.append(kind)
        elif table:
            raise click.ClickException(missing)
        else:
            click.echo(f"{kind.name} is left out: {missing}", err=True)
    interrupt_once()
    with tempfile.TemporaryDirectory(prefix="multipaxos-queues-") as name:
        machine, load = this_machine(Path(name)), os.getloadavg()[0]
        try:
            text = measure(kinds, Path(name), seconds, repeat)
        except (RivalError, BenchError) as error:
            raise click.ClickException(str(error)) from error
    versions = {kind.name: kind.version() for kind in kinds}
    method = report.method(machine, versions, seconds=seconds, repeat=repeat, load_before=load)
    click.echo(f"\n{method}")
    if table:
        page = Path(__file__).with_name("README.md")
        report.rewrite(page, "queues", report.paragraphs(text, method))


if __name__ == "__main__":
    main()
