"""Job queues with their default settings and one URL, while each server fails in three ways."""

import itertools
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals.hosts import ADDRESSES, Hosts, print_row, three_hosts
from benchmarks.rivals.sentinel import RedisWithSentinel
from tools.applications.catalog import PROGRAMS, NotInstalledError
from tools.applications.deployment import SENDER, Deployment
from tools.celery.servers import Multipaxos, Processes, Servers, comes_true, wait_for

QUEUES = ("celery", "rq", "bullmq", "sidekiq")
SYSTEMS: dict[str, type[Servers]] = {"ours": Multipaxos, "redis": RedisWithSentinel}
FAULTS = ("kill", "freeze", "cut")
FAULT_SECONDS = 4.0
PAUSE_SECONDS = 0.002
"""The sender rests after each job, so that a round outlasts the start of its fault."""
STUCK_SECONDS = 15.0
"""A process that does nothing for so long, although it has work and servers, is restarted."""
LATE_SECONDS = 70.0
"""A job may run this long after all others: BullMQ takes a minute to find a stalled one."""
HEADINGS = (
    *("queue", "on", "jobs", "lost", "ran twice"),
    *("workers restarted", "sender failed", "longest pause, s"),
)


@dataclass
class Trial:
    """
    Runs *work* at the *url* of *servers*, which are on *hosts*.

    State: the *pauses* of each round, the workers' *restarts*, and the sender's *failures*.
    """

    work: Deployment
    url: str
    servers: Servers
    hosts: Hosts
    pauses: list[float] = field(default_factory=list)
    restarts: int = 0
    failures: int = 0

    def row(self, jobs: int) -> list[str]:
        """Send *jobs* in all. Each fault strikes each server once: as the master, if it can."""
        work, rounds = self.work, len(FAULTS) * len(ADDRESSES)
        work.start()
        for fault in FAULTS:
            left = [*ADDRESSES]
            while left:
                master = self.servers.wait_for_master()
                left.remove(name := master if master in left else left[0])
                self._round(fault, name, jobs * (len(self.pauses) + 1) // rounds)
        comes_true(lambda: not work.lost(), seconds=LATE_SECONDS)
        counts = len(work.sent()), work.lost(), work.repeated(), self.restarts, self.failures
        return [*(f"{count:,}" for count in counts), f"{max(self.pauses):.1f}"]

    def _round(self, fault: str, name: str, total: int) -> None:
        """Strike the server *name*, and go on until *total* jobs are sent, and the last has run."""
        work, before = self.work, len(self.work.runs())
        self._send_up_to(total)
        wait_for("the first jobs", lambda: self._supervise(total) > before + 20)
        began = time.time()
        with self._striking(fault, name):
            while time.time() < began + FAULT_SECONDS:
                self._supervise(total)
                time.sleep(0.1)
        self.servers.wait_until_whole()
        while not self._is_done(total):
            self._await_progress(total)
        times = sorted([began, *(run.time for run in work.runs() if run.time > began)])
        self.pauses.append(max((b - a for a, b in itertools.pairwise(times)), default=0))
        with (self.servers.processes.directory / "faults.log").open("a") as log:
            log.write(f"{time.strftime('%T')} {fault} {name}: a pause of {self.pauses[-1]:.1f} s\n")

    def _is_done(self, total: int) -> bool:
        sent = self.work.sent()
        return len(sent) >= total and any(run.number >= sent[-1].number for run in self.work.runs())

    def _await_progress(self, total: int) -> None:
        """Wait for another run. If none comes, a new job shows whether the workers are stuck."""
        work, runs = self.work, len(self.work.runs())

        def goes_on() -> bool:
            return self._supervise(total) > runs or self._is_done(total)

        time.sleep(0.5)
        if not comes_true(goes_on, seconds=STUCK_SECONDS):
            self.failures += len(work.sent()) < total
            self._send_up_to(max(total, len(work.sent()) + 1))
            if not comes_true(goes_on, seconds=STUCK_SECONDS):
                for name in work.instances():
                    self._restart(name)

    def _supervise(self, total: int) -> int:
        """Start what has ended again, as systemd would. Return the number of runs so far."""
        for name in self.work.failed():
            if name != SENDER:
                self._restart(name)
            elif len(self.work.sent()) < total:
                self.failures += 1
                self._send_up_to(total)
        return len(self.work.runs())

    def _restart(self, name: str) -> None:
        self.restarts += 1
        self.work.restart(name)

    def _send_up_to(self, total: int) -> None:
        self.work.send(self.url, total - len(self.work.sent()), pause_seconds=PAUSE_SECONDS)

    @contextmanager
    def _striking(self, fault: str, name: str) -> Iterator[None]:
        if fault == "kill":
            self.servers.kill(name)
            yield
            self.servers.start(name)
        elif fault == "freeze":
            self.servers.processes.send_signal(name, signal.SIGSTOP)
            yield
            self.servers.processes.send_signal(name, signal.SIGCONT)
        else:
            with self.hosts.cut_off(name, from_clients=False):
                yield


@click.command(help=__doc__)
@click.argument("queues", nargs=-1, type=click.Choice(QUEUES))
@click.option("--on", "systems", multiple=True, default=[*SYSTEMS], type=click.Choice([*SYSTEMS]))
@click.option("--jobs", default=10_000, type=click.IntRange(min=1000), show_default=True)
def main(queues: tuple[str, ...], systems: tuple[str, ...], jobs: int) -> None:
    """Print the table. The logs of a row stay in build/one-url until its next run."""
    try:
        versions = {queue: PROGRAMS[queue].install() for queue in queues or QUEUES}
    except NotInstalledError as error:
        raise click.ClickException(str(error)) from error
    logs = Path(__file__).resolve().parents[1] / "build" / "one-url"
    with three_hosts(needs=["redis-server", "haproxy"] * ("redis" in systems)) as hosts:
        print_row(HEADINGS)
        print_row(["---"] * len(HEADINGS))
        for queue, system in itertools.product(versions, systems):
            shutil.rmtree(directory := logs / f"{queue}-{system}", ignore_errors=True)
            directory.mkdir(parents=True)
            with Processes(directory) as processes:
                servers = SYSTEMS[system](processes, ADDRESSES, hosts.enter)
                servers.start_all()
                url = servers.behind_proxy()
                work = Deployment(PROGRAMS[queue], processes, {"one": url, "two": url})
                title = f"{PROGRAMS[queue].title} {versions[queue]}"
                print_row([title, servers.name, *Trial(work, url, servers, hosts).row(jobs)])


if __name__ == "__main__":
    main()
