"""
What a job of Queue costs while its workers are idle: ``python benchmarks/idle_workers.py``.

One process puts five jobs a second, and worker processes on three replicas of join wait for them.
"""

import os
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from importlib.metadata import version
from pathlib import Path
from statistics import median

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.costs import background_processes
from benchmarks.queue_rates import Bench, running_replicas, wait_for_jobs
from benchmarks.rivals import report
from benchmarks.rivals.system import BenchmarkError
from harness.live.programs import WAIT_SECONDS_MAX, Processes

from multipaxos import join
from multipaxos.recipes import Queue

WORKER_COUNTS = (1, 12, 40)
COLUMNS = (
    "idle workers",
    "a job starts after, median ms",
    "at most",
    "processor ms for each job: servers",
    "workers",
)
INTERVAL_SECONDS = 0.2
REST_SECONDS = 3
"""The workers get this long to become idle."""
WORKER = """
import sys, threading, time
from multipaxos import join
from multipaxos.recipes import Queue

def append(name, line):
    with open(name, "a") as file:
        print(line, file=file)

key = sys.argv[1]
store = join(timeout_seconds=240)
Queue(store, key=key).start(lambda item: append(key, time.monotonic() - float(item.text)))
append(f"{key}.started", "")
threading.Event().wait()
"""


def measure(bench: Bench, queue: Queue, *, worker_count: int, job_count: int) -> list[float]:
    """Return the figures of a row of the table, in seconds."""
    done, started = bench.folder / queue.key, bench.folder / f"{queue.key}.started"
    done.touch()
    started.touch()
    command = [sys.executable, "-c", WORKER, queue.key]
    with Processes(bench.folder) as processes:
        workers = [
            processes.start(f"{queue.key}-{n}", command, **bench.replicas[n % len(bench.replicas)])
            for n in range(worker_count)
        ]
        wait_for_jobs(started, worker_count)
        time.sleep(REST_SECONDS)
        groups = [*background_processes(bench.folder)], workers
        resting = _cost_of_steps(lambda: None, job_count, groups)
        working = _cost_of_steps(lambda: queue.put(str(time.monotonic())), job_count, groups)
        wait_for_jobs(done, job_count)
    delays = [*map(float, done.read_bytes().split())]
    if len(delays) != job_count:
        raise BenchmarkError("A job was doubled.")
    costs = ((busy - idle) / job_count for busy, idle in zip(working, resting, strict=True))
    return [median(delays), max(delays), *costs]


def _cost_of_steps(
    step: Callable[[], object], count: int, groups: Sequence[Sequence[int]]
) -> list[float]:
    """Call *step* at intervals; return the processor seconds of each group of processes."""
    before = [*map(_processor_seconds, groups)]
    began = time.monotonic()
    for number in range(1, count + 1):
        step()
        time.sleep(max(0, began + number * INTERVAL_SECONDS - time.monotonic()))
    after = map(_processor_seconds, groups)
    return [end - start for start, end in zip(before, after, strict=True)]


def _processor_seconds(pids: Iterable[int]) -> float:
    """Return the time of the processes, with that of their threads that have ended."""
    # This is the id of the clock that clock_getcpuclockid(3) returns on Linux.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


@click.command(help=__doc__)
@click.argument("worker_counts", nargs=-1, type=click.IntRange(min=1))
@click.option("--count", default=40, type=click.IntRange(min=1), show_default=True)
@click.option("--repeat", default=3, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(worker_counts: Sequence[int], count: int, repeat: int, *, rewrites: bool) -> None:
    """Measure the *worker_counts* in turns."""
    runs: dict[int, list[list[float]]] = {each: [] for each in worker_counts or WORKER_COUNTS}
    with running_replicas() as bench:
        os.environ.update(bench.replicas[0])
        with join(timeout_seconds=WAIT_SECONDS_MAX) as store:
            for turn in range(repeat):
                for workers, figures in runs.items():
                    queue = Queue(store, key=f"idle-{workers}-{turn}")
                    figures.append(measure(bench, queue, worker_count=workers, job_count=count))
    rows = [
        [str(workers), *(f"{1000 * median(column):.1f}" for column in zip(*figures, strict=True))]
        for workers, figures in runs.items()
    ]
    environment = report.describe_environment({"multipaxos": version("multipaxos")})
    description = f"{environment}\nEach figure is the median of {repeat} runs of {count} jobs."
    report.publish("idle", [report.table(COLUMNS, rows), description], rewrites=rewrites)


if __name__ == "__main__":
    main()
