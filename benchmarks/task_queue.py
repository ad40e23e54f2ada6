"""Celery on three of our servers and on three of Redis, while the master is killed and cut off."""

import itertools
import multiprocessing
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals.hosts import ADDRESSES, Hosts, print_row, three_hosts
from benchmarks.rivals.sentinel import RedisWithSentinel
from tools.celery.counting import HAS_ADAPTER
from tools.celery.servers import Multipaxos, Processes, Servers, comes_true, wait_for
from tools.celery.workload import Workload, settings_for

WORKERS = 8
FAULTS = ("kill", "cut", "kill", "unplug") * 2 + ("kill", "cut")
"""After a cut, the clients still reach the old master; an unplugged one reaches nobody."""
FAULT_SECONDS = 4.0
STUCK_SECONDS = 20.0
"""A worker that takes no task for so long after the last fault needs a restart."""
FOLLOWER = "C"


@dataclass(frozen=True)
class Setup:
    """A row of the table. With *at_follower*, Celery knows only a server that is never master."""

    title: str
    system: type[Servers]
    has_adapter: bool = False
    at_follower: bool = False

    def settings(self, servers: Servers) -> dict[str, Any]:
        """Return Celery's settings."""
        settings = settings_for(servers) | {HAS_ADAPTER: self.has_adapter}
        if self.at_follower:
            url = f"redis://{servers.addresses[FOLLOWER].client}"
            settings |= {"broker_url": url, "result_backend": url}
        return settings


SETUPS = {
    "adapter": Setup("multipaxos, with the adapter", Multipaxos, has_adapter=True),
    "plain": Setup("multipaxos", Multipaxos),
    "follower": Setup("multipaxos, own server survives", Multipaxos, at_follower=True),
    "redis-adapter": Setup("Redis, with the adapter", RedisWithSentinel, has_adapter=True),
    "redis": Setup("Redis", RedisWithSentinel),
}
HEADINGS = (
    "Celery on",
    "lost",
    "without result",
    "ran twice",
    "longest pause: kill, s",
    "cut, s",
    "workers restarted",
    "tasks a second",
)


@dataclass
class Trial:
    """
    Measures one *setup*, whose *work* runs on *hosts*.

    State: the *pauses* after each kind of fault, and how many *restarts* the workers needed.
    """

    setup: Setup
    work: Workload
    hosts: Hosts
    pauses: dict[str, list[float]] = field(default_factory=dict)
    restarts: int = 0

    def row(self, tasks: int) -> list[str]:
        """Send a fifth of *tasks* in calm, and then all of them under faults."""
        work = self.work
        work.start()
        rate = self._rate(tasks // 5)
        work.acknowledged.clear()
        for fault in FAULTS:
            self._round(fault, tasks // len(FAULTS))
        self._restart(work.silent_workers(seconds=STUCK_SECONDS))
        wait_for("the workers to finish", work.is_idle)
        counts = (work.lost(), work.without_result(), work.repeated())
        pauses = (self.pauses["kill"], self.pauses["cut"] + self.pauses["unplug"])
        return [
            self.setup.title,
            *(f"{count:,}" for count in counts),
            *(f"{max(seconds):.1f}" for seconds in pauses),
            str(self.restarts),
            f"{rate:.0f}",
        ]

    def _rate(self, tasks: int) -> float:
        self._keep_follower()
        began = time.monotonic()
        for sender in self.work.send(tasks):
            sender.join()
        wait_for("the tasks of the calm", lambda: self.work.is_empty("celery"))
        times = [run.time for run in self.work.runs() if run.time > began and run.number >= 0]
        return len(times) / (max(times) - began)

    def _round(self, fault: str, tasks: int) -> None:
        """Strike the master while *tasks* are being sent; note the longest time without a run."""
        work = self.work
        self._keep_follower()
        master, before = work.servers.wait_for_master(), len(work.acknowledged)
        work.send(tasks)
        wait_for("the first tasks", lambda: len(work.acknowledged) >= before + tasks // 5)
        began = time.monotonic()
        with self._striking(fault, master):
            time.sleep(FAULT_SECONDS)
        self._restart({name for name in work.workers if work.servers.processes.has_ended(name)})
        wait_for("the senders", lambda: len(work.acknowledged) == before + tasks)
        work.servers.wait_until_whole()
        if not comes_true(lambda: work.is_empty("celery"), seconds=STUCK_SECONDS):
            self._restart(work.silent_workers(seconds=STUCK_SECONDS))
            wait_for("an empty queue", lambda: work.is_empty("celery"))
        pause = self._longest_pause(began, set(work.acknowledged[before:]))
        self.pauses.setdefault(fault, []).append(pause)
        with (work.servers.processes.directory / "faults.log").open("a") as log:
            log.write(f"{time.strftime('%T')} {fault} {master}: a pause of {pause:.1f} s\n")

    def _longest_pause(self, began: float, numbers: set[int]) -> float:
        """Return the longest time without a run, until the last of *numbers* to be sent ran."""
        runs = [run for run in self.work.runs() if run.time > began]
        end = max((run for run in runs if run.number in numbers), key=lambda run: run.number).time
        times = sorted([began, *(run.time for run in runs if run.time <= end)])
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    @contextmanager
    def _striking(self, fault: str, master: str) -> Iterator[None]:
        if fault == "kill":
            self.work.servers.kill(master)
            yield
            self.work.servers.start(master)
        else:
            with self.hosts.cut_off(master, from_clients=fault == "unplug"):
                yield

    def _keep_follower(self) -> None:
        servers = self.work.servers
        while self.setup.at_follower and servers.wait_for_master() == FOLLOWER:
            servers.ask(FOLLOWER, "MULTIPAXOS", "HANDOVER", "A")
            time.sleep(1)

    def _restart(self, workers: set[str]) -> None:
        for name in workers:
            self.work.servers.processes.kill(name)
            self.work.start_worker(name)
            self.restarts += 1


def measure(setup: Setup, hosts: Hosts, directory: Path, tasks: int) -> None:
    """Print the row of *setup*, which keeps its files in *directory*."""
    directory.mkdir()
    with Processes(directory) as processes:
        servers = setup.system(processes, ADDRESSES, hosts.enter)
        servers.start_all()
        work = Workload(servers, setup.settings(servers), WORKERS)
        print_row(Trial(setup, work, hosts).row(tasks))


@click.command(help=__doc__)
@click.argument("setups", nargs=-1, type=click.Choice(list(SETUPS)))
@click.option("--tasks", default=10_000, type=click.IntRange(min=1000), show_default=True)
def main(setups: tuple[str, ...], tasks: int) -> None:
    """Print the table. The logs stay in build/task-queue until the next run."""
    directory = Path(__file__).resolve().parents[1] / "build" / "task-queue"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    with three_hosts(needs=["redis-server"]) as hosts:
        print_row(HEADINGS)
        print_row(["---"] * len(HEADINGS))
        for name in setups or SETUPS:
            # Each row has a process, because an installed adapter stays.
            arguments = (SETUPS[name], hosts, directory / name, tasks)
            row = multiprocessing.get_context("fork").Process(target=measure, args=arguments)
            row.start()
            try:
                row.join()
            finally:
                row.terminate()
                row.join()
            if row.exitcode:
                sys.exit(1)


if __name__ == "__main__":
    main()
