"""
The jobs a second of Queue and of Django's tasks: ``python benchmarks/queue_rates.py``.

One process puts jobs while no worker runs, and two workers empty that backlog. Then the process
puts as many again while they work. Each job must have run once. Ours use three replicas of join,
and the peers one Redis or one PostgreSQL.

It needs redis-server, and Python 3.12 or newer with Django 6, Celery and Dramatiq. The system
tasks-db runs only if it is named. It also needs django-tasks-db and psycopg, and PGHOST, PGDATABASE
and libpq's other variables must lead to an empty database.
"""

import os
import secrets
import socket
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path
from statistics import median
from typing import NamedTuple

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.costs import kill_background_processes
from benchmarks.rivals import report
from benchmarks.rivals.system import (
    LOOPBACK,
    BenchmarkError,
    output_of,
    redis_version,
    require,
    scratch_directory,
)
from harness.live.programs import WAIT_SECONDS_MAX, Processes, try_command, wait_for

from multipaxos.instruments.cli.server_harness import free_ports

REPLICA = Path(__file__).resolve().parent / "rivals" / "job_replica.py"
LABELS = {
    "queue": "`Queue`",
    "tasks": "Django's tasks",
    "celery": "Celery on one Redis",
    "dramatiq": "Dramatiq on one Redis",
    "tasks-db": "django-tasks-db on one PostgreSQL",
}
DEFAULT_SYSTEMS = ("queue", "tasks", "celery", "dramatiq")
THREAD_COUNTS = (1, 16)
COLUMNS = (
    "jobs a second",
    "puts, 1 thread",
    "puts, 16",
    "backlog, 2 workers of 1",
    "of 16",
    "both at once, 1",
    "both at once, 16",
    "`put_many`",
)
POLL_SECONDS = 0.01
REST_SECONDS = 2
"""After the backlog, the workers get this long to become idle."""
UNTIMED_FRACTION = 0.25
"""The workers need time to start, so this first part of the backlog is not timed."""


class Rates(NamedTuple):
    """The jobs a second in the phases of one run."""

    puts: float
    backlog: float
    both_at_once: float


@dataclass
class Bench:
    """The *folder* of a run, and the variables of its three *replicas*."""

    folder: Path
    replicas: list[dict[str, str]]

    def measure(self, system: str, threads: int, count: int) -> Rates:
        """Return the rates at which *system* puts *count* jobs, runs them, and does both."""
        queue, (sender, *workers) = self._new_queue(system, threads)
        put_rate = self._read_rate(sender, "put", "0", str(count))
        phase_count = count + 1  # The sender warms up with one job.
        done = self.folder / queue
        done.touch()
        with Processes(self.folder) as processes:
            for number, worker in enumerate(workers):
                for copy, command in enumerate(_worker_commands(system, threads)):
                    processes.start(f"{queue}-{number}-{copy}", command, **worker)
            backlog_rate = _time_jobs(done, int(UNTIMED_FRACTION * count), phase_count)
            time.sleep(REST_SECONDS)
            command = [sys.executable, str(REPLICA), "put", str(phase_count), str(count)]
            processes.start(f"{queue}-sender", command, **sender)
            both_rate = _time_jobs(done, phase_count + 1, 2 * phase_count)
        if sorted(map(int, done.read_bytes().split())) != [*range(2 * phase_count)]:
            raise BenchmarkError(f"A job of {system} was lost or doubled.")
        return Rates(put_rate, backlog_rate, both_rate)

    def measure_put_many(self, count: int) -> float:
        """Return the rate at which one call of ``Queue.put_many`` puts *count* jobs."""
        _, (sender, *_) = self._new_queue("queue", 1)
        return self._read_rate(sender, "put_many", str(count))

    def _new_queue(self, system: str, threads: int) -> tuple[str, list[dict[str, str]]]:
        """Return the name of an unused queue, and the replicas' variables for it."""
        queue = f"{system}-{secrets.token_hex(4)}"
        run = {"JOBS_SYSTEM": system, "JOBS_QUEUE": queue, "JOBS_THREADS": str(threads)}
        return queue, [replica | run for replica in self.replicas]

    def _read_rate(self, sender: dict[str, str], *arguments: str) -> float:
        command = [sys.executable, str(REPLICA), *arguments]
        return float(subprocess.check_output(command, env=os.environ | sender, cwd=self.folder))  # noqa: S603


def _worker_commands(system: str, threads: int) -> list[list[str]]:
    """Return the processes of one worker that runs *threads* jobs at a time."""
    python = sys.executable
    match system:
        case "celery":
            options = [f"--concurrency={threads}", "--without-mingle", "--without-gossip"]
            return [[python, "-m", "celery", "-A", REPLICA.stem, "worker", *options]]
        case "dramatiq":
            return [[python, "-m", "dramatiq", REPLICA.stem, "-p", "1", "-t", str(threads)]]
        case "tasks-db":  # Its worker has no threads.
            return [[python, str(REPLICA), "work"]] * threads
        case _:
            return [[python, str(REPLICA), "work"]]


def _time_jobs(done: Path, first_count: int, last_count: int) -> float:
    """Return the rate of the jobs from when *first_count* have run until *last_count* have."""
    untimed_count, began = wait_for_jobs(done, first_count)
    _, ended = wait_for_jobs(done, last_count)
    return (last_count - untimed_count) / (ended - began)


def wait_for_jobs(done: Path, count: int) -> tuple[int, float]:
    """Wait until *count* jobs have run; return how many have, and the time."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while (done_count := done.read_bytes().count(b"\n")) < count:
        if time.monotonic() > deadline:
            raise BenchmarkError(f"Only {done_count} of the jobs of {done.name} have run.")
        time.sleep(POLL_SECONDS)
    return done_count, time.monotonic()


@contextmanager
def running_replicas() -> Iterator[Bench]:
    """Run three replicas of ``join``."""
    peers = [f"{LOOPBACK}:{port}" for port in free_ports(3, socket.SOCK_STREAM)]
    shared = {"MULTIPAXOS_PEERS": ",".join(peers), "MULTIPAXOS_SECRET": secrets.token_hex()}
    with scratch_directory() as folder, Processes(folder) as processes:
        processes.cleanup.callback(kill_background_processes, folder)
        replicas = [
            shared | {"MULTIPAXOS_ME": me, "MULTIPAXOS_STATE_DIR": str(folder / me)} for me in peers
        ]
        for me, replica in zip(peers, replicas, strict=True):
            processes.start(me, [sys.executable, str(REPLICA), "idle"], **replica)
        yield Bench(folder, replicas)


@contextmanager
def running_servers() -> Iterator[Bench]:
    """Run a Redis that syncs each write, and three replicas of ``join``."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    redis = ["redis-server", "--bind", LOOPBACK, "--port", str(port)]
    path = os.pathsep.join(filter(None, [str(REPLICA.parent), os.environ.get("PYTHONPATH")]))
    for_peers = {"JOBS_REDIS_URL": f"redis://{LOOPBACK}:{port}", "PYTHONPATH": path}
    with scratch_directory() as folder, Processes(folder) as processes:
        processes.start("redis", [*redis, "--appendonly", "yes", "--appendfsync", "always"])
        wait_for("Redis", lambda: bool(try_command(LOOPBACK, port, "PING")))
        with running_replicas() as bench:
            yield Bench(bench.folder, [replica | for_peers for replica in bench.replicas])


def _describe(systems: Sequence[str], repeat: int, count: int) -> str:
    packages = {"tasks": "Django", "celery": "Celery", "dramatiq": "Dramatiq"}
    names = [packages.get(system, "multipaxos") for system in systems]
    versions = {name: version(name) for name in names} | {"Redis": redis_version("redis-server")}
    if "tasks-db" in systems:
        versions["django-tasks-db"] = version("django-tasks-db")
        versions["PostgreSQL"] = output_of("psql", "-Atc", "show server_version").split()[0]
    runs = f"Each figure is the median of {repeat} runs of {count:,} jobs."
    return f"{report.describe_environment(versions)}\n{runs}"


@click.command(help=__doc__)
@click.argument("systems", nargs=-1, type=click.Choice([*LABELS]))
@click.option("--count", default=4000, type=click.IntRange(min=100), show_default=True)
@click.option("--repeat", default=3, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(systems: Sequence[str], count: int, repeat: int, *, rewrites: bool) -> None:
    """Measure the *systems* in turns."""
    require("redis-server", package="redis-server")
    systems = systems or DEFAULT_SYSTEMS
    if "tasks-db" in systems:
        require("psql", package="postgresql")
    runs: dict[tuple[str, int], list[Rates]] = defaultdict(list)
    put_many_rates = []
    with running_servers() as bench:
        for _ in range(repeat):
            for threads in THREAD_COUNTS:
                for system in systems:
                    runs[system, threads].append(bench.measure(system, threads, count))
            if "queue" in systems:
                put_many_rates.append(bench.measure_put_many(count))
    rows = []
    for system in systems:
        medians = [
            median(getattr(rates, phase) for rates in runs[system, threads])
            for phase in Rates._fields
            for threads in THREAD_COUNTS
        ]
        put_many = f"{median(put_many_rates):,.0f}" if system == "queue" else ""
        rows.append([LABELS[system], *(f"{rate:,.0f}" for rate in medians), put_many])
    paragraphs = [report.table(COLUMNS, rows), _describe(systems, repeat, count)]
    report.publish("jobs", paragraphs, rewrites=rewrites)


if __name__ == "__main__":
    main()
