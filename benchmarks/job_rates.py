"""
The jobs a second of real queues, beside one Redis: ``python benchmarks/job_rates.py``.

Each queue has its default settings, two workers and one sender. Its URL leads to our proxy and
three servers, or to one Redis that syncs each write before it answers. With --valkey, it also
leads to multipaxos valkey, and BullMQ also runs with many senders.
"""

import socket
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.system import (
    LOOPBACK,
    RivalError,
    redis_version,
    require,
    said_by,
    scratch_directory,
)
from tools.applications.catalog import PROGRAMS, NotInstalledError
from tools.applications.deployment import Deployment
from tools.celery.servers import Multipaxos, Processes, ask, wait_for

from multipaxos.instruments.cli.processes import PROGRAM, free_ports, loopback_servers

JOBS = {"celery": 500, "rq": 200, "bullmq": 2000}
"""The number of jobs in one run of each queue."""
WORKERS = ("one", "two")
WARM_UP_JOBS = 10_000
"""The warm-up ends long before this number, as soon as each worker has run a job."""
WARM_UP_PAUSE_SECONDS = 0.05


def start_ours(program: Sequence[str], processes: Processes) -> str:
    """Start three servers and a proxy of *program*; return the proxy's URL."""
    servers = Multipaxos(processes, loopback_servers("ABC"), program)
    servers.start_all()
    return servers.behind_proxy()


def start_valkey(program: Sequence[str], processes: Processes) -> str:
    """Start three servers and a Valkey's keeper of *program*; return the keeper's URL."""
    servers = Multipaxos(processes, loopback_servers("ABC"), program)
    servers.start_all()
    return servers.behind_valkey()


def start_redis(processes: Processes) -> str:
    """Start one Redis; return its URL."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    address = ["--bind", LOOPBACK, "--port", str(port)]
    storage = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    processes.start("redis", ["redis-server", *address, *storage])
    wait_for("Redis", lambda: bool(ask(LOOPBACK, port, "PING")))
    return f"redis://{LOOPBACK}:{port}"


def jobs_per_second(queue: str, jobs: int, start: Callable[[Processes], str]) -> float:
    """Run *jobs* of *queue* on the servers that *start* starts, from the first sent to the last."""
    with scratch_directory() as directory, Processes(directory) as processes:
        url = start(processes)
        work = Deployment(PROGRAMS[queue], processes, dict.fromkeys(WORKERS, url))

        def wait_until(what: str, condition: Callable[[], bool]) -> None:
            wait_for(what, lambda: bool(work.failed()) or condition())
            for name in work.failed():
                log = (directory / f"{name}.log").read_text(errors="replace")
                raise RivalError(f"{queue}: {name} has exited: {log[-500:]}")

        work.start()
        work.send(url, WARM_UP_JOBS, pause_seconds=WARM_UP_PAUSE_SECONDS)
        wait_until("the workers", lambda: {run.instance for run in work.runs()} == {*WORKERS})
        work.stop_sending()
        wait_until("the end of the warm-up", work.is_checked)
        earlier = len(work.sent())
        work.send(url, jobs)
        wait_until("the results", work.is_checked)
        return jobs / (max(run.time for run in work.runs()) - work.sent()[earlier].time)


def busy_jobs_per_second(queue: str, jobs: int, start: Callable[[Processes], str]) -> float:
    """Like :func:`jobs_per_second`, but with 25 senders. The *queue* must be BullMQ."""
    with scratch_directory() as directory, Processes(directory) as processes:
        script = Path(__file__).with_name("busy_bullmq.cjs")
        path = f"NODE_PATH={PROGRAMS[queue].environment()['NODE_PATH']}"
        return float(said_by("env", path, "node", str(script), start(processes), str(jobs)))


def compare_valkey(
    queues: Sequence[str], jobs: int | None, repeat: int, program: Sequence[str]
) -> list[str]:
    """Return a table of each queue on multipaxos valkey and on both other systems, and a note."""
    starts = partial(start_valkey, program), partial(start_ours, program), start_redis
    rows = []
    for queue in queues:
        title, count = f"{PROGRAMS[queue].title} {installed(queue)}", jobs or JOBS[queue]
        loads = {title: jobs_per_second}
        if queue == "bullmq":
            loads[f"{title}, 25 senders"] = busy_jobs_per_second
        for name, measure in loads.items():
            turns = [[measure(queue, count, start) for start in starts] for _ in range(repeat)]
            rows.append((name, *(f"{median(rates):,.0f}" for rates in zip(*turns, strict=True))))
    columns = ("jobs a second", "`multipaxos valkey`", "built-in, through the proxy", "one Redis")
    machine = report.measured_on({"redis-server": redis_version("redis-server")})
    runs = "from one run" if repeat == 1 else f"the median of {repeat} runs"
    return [report.table(columns, rows), f"{machine}\nEach figure is {runs}."]


def installed(queue: str) -> str:
    """Install *queue*, and return its version."""
    try:
        return PROGRAMS[queue].install()
    except NotInstalledError as error:
        raise RivalError(f"{PROGRAMS[queue].title}: {error}") from error


@click.command(help=__doc__)
@click.argument("queues", nargs=-1, type=click.Choice([*JOBS]))
@click.option("--jobs", type=click.IntRange(min=10), help="The number of jobs in one run.")
@click.option("--repeat", default=3, type=click.IntRange(1, 1000), show_default=True)
@click.option(
    "--python",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Run the servers and the proxy of the installation that has this Python.",
)
@click.option("--valkey", is_flag=True, help="Compare multipaxos valkey with both.")
@report.table_option
def main(
    queues: Sequence[str],
    jobs: int | None,
    repeat: int,
    python: Path | None,
    *,
    valkey: bool,
    rewrites: bool,
) -> None:
    """Measure each queue on both systems, which take turns."""
    require("redis-server", package="redis-server")
    program: Sequence[str] = PROGRAM
    if python is not None:
        program = ("env", "-u", "PYTHONPATH", str(python.absolute()), "-m", "multipaxos")
    if valkey:
        paragraphs = compare_valkey(queues or [*JOBS], jobs, repeat, program)
        report.publish("valkey-queues", paragraphs, rewrites=rewrites)
        return
    starts = partial(start_ours, program), start_redis
    rows = []
    for queue in queues or JOBS:
        title, count = PROGRAMS[queue].title, jobs or JOBS[queue]
        version = installed(queue)
        turns = [[jobs_per_second(queue, count, start) for start in starts] for _ in range(repeat)]
        own, other = (median(rates) for rates in zip(*turns, strict=True))
        figures = f"{count:,}", f"{own:,.0f}", f"{other:,.0f}", f"{own / other:.2f}"
        rows.append((f"{title} {version}", *figures))
    columns = ("queue", "jobs", "multipaxos, a second", "one Redis, a second", "ratio")
    versions = {
        "multipaxos": said_by(*program, "--version").rpartition(" ")[2],
        "Redis": redis_version("redis-server"),
    }
    method = f"{report.measured_on(versions)}\nEach figure is the median of {repeat} runs."
    paragraphs = [report.table(columns, rows), method]
    report.publish("queues", paragraphs, rewrites=rewrites)


if __name__ == "__main__":
    main()
