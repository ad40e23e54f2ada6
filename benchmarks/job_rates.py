"""
The jobs a second of real queues, beside one Redis: ``python benchmarks/job_rates.py``.

Each queue has its default settings, two workers and one sender; BullMQ also runs with many senders.
Its URL leads to one Redis that syncs each write, to our proxy, or to multipaxos valkey. The time
runs from the first job that is sent to the last one that has run.

It needs redis-server, valkey-server and npm, and installs the queues into build/applications.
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
    BenchmarkError,
    output_of,
    redis_version,
    require,
    scratch_directory,
)
from harness.live.programs import Processes, RedisCompatibleCluster, try_command, wait_for
from tools.applications.catalog import PROGRAMS, NotInstalledError
from tools.applications.deployment import Deployment

from multipaxos.instruments.cli.server_harness import PROGRAM, free_ports, loopback_servers
from multipaxos.valkey.child_process import find_program

QUEUES = ("celery", "rq", "bullmq")
COLUMNS = ("jobs a second", "one Redis", "built-in, through the proxy", "`multipaxos valkey`")
FIRST_JOBS = 50
"""The size of the first run, whose rate determines the size of the next run."""
WORKERS = ("one", "two")
WARM_UP_JOBS = 10_000
"""The warm-up ends long before this number, as soon as each worker has run a job."""
WARM_UP_PAUSE_SECONDS = 0.05


def start_ours(program: Sequence[str], processes: Processes) -> str:
    """Start three servers and a proxy of *program*; return the proxy's URL."""
    servers = RedisCompatibleCluster(processes, loopback_servers("ABC"), program)
    servers.start_all()
    return servers.start_proxy()


def start_valkey(program: Sequence[str], processes: Processes) -> str:
    """Start three servers of *program*, and a Valkey that they replicate; return its URL."""
    servers = RedisCompatibleCluster(processes, loopback_servers("ABC"), program)
    servers.start_all()
    return servers.start_valkey()


def start_redis(processes: Processes) -> str:
    """Start one Redis; return its URL."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    address = ["--bind", LOOPBACK, "--port", str(port)]
    storage = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    processes.start("redis", ["redis-server", *address, *storage])
    wait_for("Redis", lambda: bool(try_command(LOOPBACK, port, "PING")))
    return f"redis://{LOOPBACK}:{port}"


def measure_for(seconds: float, rate_of: Callable[[int], float]) -> float:
    """Call *rate_of* with more and more jobs, until they take *seconds*; return that rate."""
    jobs = FIRST_JOBS
    while jobs / (rate := rate_of(jobs)) < seconds:
        jobs = int(1.3 * rate * seconds)
    return rate


def jobs_per_second(queue: str, seconds: float, start: Callable[[Processes], str]) -> float:
    """Run *queue* for at least *seconds*, on the servers that *start* starts."""
    with scratch_directory() as directory, Processes(directory) as processes:
        url = start(processes)
        deployment = Deployment(PROGRAMS[queue], processes, dict.fromkeys(WORKERS, url))

        def wait_until(what: str, condition: Callable[[], bool]) -> None:
            wait_for(what, lambda: bool(deployment.failed()) or condition())
            for name in deployment.failed():
                log = (directory / f"{name}.log").read_text(errors="replace")
                raise BenchmarkError(f"{queue}: {name} has exited: {log[-500:]}")

        def rate_of(jobs: int) -> float:
            earlier = len(deployment.sent())
            deployment.send(url, jobs)
            wait_until("the results", deployment.is_checked)
            last_run_at = max(run.time for run in deployment.runs())
            first_sent_at = deployment.sent()[earlier].time
            return jobs / (last_run_at - first_sent_at)

        deployment.start()
        deployment.send(url, WARM_UP_JOBS, pause_seconds=WARM_UP_PAUSE_SECONDS)
        wait_until("the workers", lambda: {run.instance for run in deployment.runs()} == {*WORKERS})
        deployment.stop_sending()
        wait_until("the end of the warm-up", deployment.is_checked)
        return measure_for(seconds, rate_of)


def busy_jobs_per_second(queue: str, seconds: float, start: Callable[[Processes], str]) -> float:
    """Like :func:`jobs_per_second`, but with 25 senders. The *queue* must be BullMQ."""
    with scratch_directory() as directory, Processes(directory) as processes:
        script = Path(__file__).with_name("busy_bullmq.cjs")
        path = f"NODE_PATH={PROGRAMS[queue].environment()['NODE_PATH']}"
        command = "env", path, "node", str(script), start(processes)
        return measure_for(seconds, lambda jobs: float(output_of(*command, str(jobs))))


def install(queue: str) -> str:
    """Install *queue*, and return its version."""
    try:
        return PROGRAMS[queue].install()
    except NotInstalledError as error:
        raise BenchmarkError(f"{PROGRAMS[queue].title}: {error}") from error


@click.command(help=__doc__)
@click.argument("queues", nargs=-1, type=click.Choice(QUEUES))
@click.option("--seconds", default=10.0, type=click.FloatRange(0.1, 60), show_default=True)
@click.option("--repeat", default=3, type=click.IntRange(1, 1000), show_default=True)
@click.option(
    "--python",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Run the servers and the proxy of the installation that has this Python.",
)
@report.table_option
def main(
    queues: Sequence[str],
    seconds: float,
    repeat: int,
    python: Path | None,
    *,
    rewrites: bool,
) -> None:
    """Measure each queue on all systems, which take turns."""
    require("redis-server", package="redis-server")
    program: Sequence[str] = PROGRAM
    if python is not None:
        program = ("env", "-u", "PYTHONPATH", str(python.absolute()), "-m", "multipaxos")
    starts = start_redis, partial(start_ours, program), partial(start_valkey, program)
    rows = []
    for queue in queues or QUEUES:
        title = f"{PROGRAMS[queue].title} {install(queue)}"
        loads = {title: jobs_per_second}
        if queue == "bullmq":
            loads[f"{title}, 25 senders"] = busy_jobs_per_second
        for name, measure in loads.items():
            rounds = [[measure(queue, seconds, start) for start in starts] for _ in range(repeat)]
            redis_rate, *our_rates = (median(rates) for rates in zip(*rounds, strict=True))
            cells = (f"{rate:,.0f} ({rate / redis_rate:.2f})" for rate in our_rates)
            rows.append((name, f"{redis_rate:,.0f}", *cells))
    valkey = find_program()
    versions = {
        "multipaxos": output_of(*program, "--version").rpartition(" ")[2],
        "Redis": redis_version("redis-server"),
        Path(valkey.path).name: valkey.version,
    }
    method = f"{report.describe_environment(versions)}\n{report.describe_runs(repeat, seconds)}"
    paragraphs = [report.table(COLUMNS, rows), method]
    report.publish("queues", paragraphs, rewrites=rewrites)


if __name__ == "__main__":
    main()
