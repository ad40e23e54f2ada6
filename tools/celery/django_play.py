"""Take a Django project through an outage and the death of each replica, or through an upgrade."""

import argparse
import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness.live.programs import Processes, wait_for
from tools.celery.failover import run_in_temporary_directory
from tools.celery.replicas import REPLICAS, Replicas, Visitor

from multipaxos.instruments.cli.server_harness import wait_until

PAGES = ("nothing", "cache", "session", "task")
VISITORS_PER_PAGE = 2
"""So the pages that use the cluster can occupy all four web workers."""
OUTAGE_SECONDS = 60
WAIT_SECONDS_MAX = 6
QUICK_SECONDS = 1
TASKS = 1000
TASK_SECONDS = 0.3
RESTART_SECONDS_MAX = 45
LAST_TASKS_SECONDS = 120


class Request(NamedTuple):
    """A finished request for a page."""

    began_at: float
    seconds: float
    has_succeeded: bool


class Play:
    """Each act prints its figures. *broken* collects the promises that did not hold."""

    def __init__(self, replicas: Replicas) -> None:
        self.replicas = replicas
        self.broken: list[str] = []

    def stop_the_majority(self) -> None:
        """Freeze two servers, while visitors use the third replica and all workers live."""
        self.replicas.acknowledged.clear()
        requests: dict[str, list[Request]] = {page: [] for page in PAGES}
        visits = [
            partial(self._visit, Visitor(), page, requests[page])
            for page in PAGES * VISITORS_PER_PAGE
        ]
        for _ in REPLICAS:
            self.replicas.send(0, seconds=OUTAGE_SECONDS + 45)
            self.replicas.send(0, countdown=OUTAGE_SECONDS + 45)
        held_throughout = list(self.replicas.acknowledged)
        with _repeating(visits, pause_seconds=0.1):
            time.sleep(5)
            servers = [self.replicas.server(replica) for replica in REPLICAS[1:]]
            for server in servers:
                server.suspend()
            stopped_at = time.monotonic()
            print(f"Stopped two of three servers for {OUTAGE_SECONDS} s.", flush=True)
            time.sleep(OUTAGE_SECONDS)
            for server in servers:
                server.resume()
            wait_for("all pages", lambda: all(requests[page][-1].has_succeeded for page in PAGES))
        for page in PAGES:
            self._judge_page(page, requests[page], stopped_at)
        self._count_tasks()
        began = self.replicas.times("began")
        is_once = [len(began[name]) for name in held_throughout] == [1] * 2 * len(REPLICAS)
        self._expect("an outage repeats no long or delayed task", holds=is_once)

    def kill_each_replica(self) -> None:
        """Kill and restart the replicas in turn, while tasks are sent and run."""
        self.replicas.acknowledged.clear()
        killed_at = []
        for replica in REPLICAS:
            sender = (replica + 1) % len(REPLICAS)
            while len(self.replicas.acknowledged) < TASKS * (replica + 1) // len(REPLICAS):
                self.replicas.send(sender, seconds=TASK_SECONDS)
            self.replicas.kill(replica)
            killed_at.append(time.monotonic())
            print(f"Killed replica {replica}, with {self._undone()} tasks undone.", flush=True)
            self.replicas.start(replica)
        self._count_tasks()
        began = self.replicas.times("began")
        delays = [
            again - min((at for at in killed_at if at > first), default=first)
            for name in self.replicas.acknowledged
            for first, again in itertools.pairwise(began[name])
        ]
        self._expect("the kills interrupt some tasks", holds=bool(delays))
        delay = max(delays, default=0)
        print(f"An interrupted task began again at most {delay:.0f} s after its replica's death.")
        self._expect("an interrupted task begins again in time", holds=delay < RESTART_SECONDS_MAX)

    def upgrade_each_replica(self) -> None:
        """Replace the replicas in turn, while tasks run and a visitor keeps a session."""
        visitor = Visitor()
        visits = []
        for replica in REPLICAS:
            other = (replica + 1) % len(REPLICAS)
            visits.append(visitor.get(self.replicas.web_port(replica), "session"))
            for _ in range(10):
                self.replicas.send(replica, countdown=60)
            send = partial(self.replicas.send, other, seconds=TASK_SECONDS)
            with _repeating([send], pause_seconds=0.1):
                time.sleep(5)
                self.replicas.stop(replica)
                self.replicas.start(replica)
                time.sleep(35)  # Long enough for a worker to take another one for dead.
            visits.append(visitor.get(self.replicas.web_port(replica), "session"))
            print(f"Upgraded replica {replica}.", flush=True)
        print("The session has counted these visits:", *visits)
        self._expect("the session survives", holds=visits == list("123456"))
        self._expect("no task runs twice", holds=self._count_tasks() == 0)

    def _visit(self, visitor: Visitor, page: str, requests: list[Request]) -> None:
        began_at = time.monotonic()
        if page == "task":
            has_succeeded = self.replicas.send(0)
        else:
            has_succeeded = visitor.get(self.replicas.web_port(0), page) is not None
        requests.append(Request(began_at, time.monotonic() - began_at, has_succeeded))

    def _judge_page(self, page: str, requests: list[Request], stopped_at: float) -> None:
        longest = max(request.seconds for request in requests)
        later = [
            request
            for request in requests
            if WAIT_SECONDS_MAX < request.began_at - stopped_at < OUTAGE_SECONDS - QUICK_SECONDS
        ]
        longest_later = max((request.seconds for request in later), default=OUTAGE_SECONDS)
        successes = sum(request.has_succeeded for request in later)
        print(
            f"/{page} took at most {longest:.1f} s. After the first {WAIT_SECONDS_MAX} s, it took "
            f"at most {longest_later:.2f} s, and {successes} of {len(later)} requests succeeded."
        )
        if page == "nothing":
            self._expect("/nothing never waits for long", holds=longest <= WAIT_SECONDS_MAX)
            self._expect("/nothing is quick later", holds=longest_later <= QUICK_SECONDS)
            self._expect("/nothing works", holds=successes == len(later))
        else:
            self._expect(f"/{page} fails in an outage", holds=successes == 0)

    def _undone(self) -> int:
        return len(set(self.replicas.acknowledged) - self.replicas.times("ended").keys())

    def _count_tasks(self) -> int:
        """Wait for the acknowledged tasks, and return how many of them have run repeatedly."""
        wait_until(lambda: not self._undone(), seconds=LAST_TASKS_SECONDS)
        time.sleep(RESTART_SECONDS_MAX)  # A task that has ended may still be repeated.
        began = self.replicas.times("began")
        runs = Counter(min(len(began[name]), 3) for name in self.replicas.acknowledged)
        print(
            f"Of {runs.total()} acknowledged tasks, {runs[0]} ran never, {runs[1]} once, "
            f"{runs[2]} twice, and {runs[3]} more often. {self._undone()} did not finish.",
            flush=True,
        )
        self._expect("every acknowledged task finishes", holds=not self._undone())
        return runs[2] + runs[3]

    def _expect(self, promise: str, *, holds: bool) -> None:
        if not holds:
            print(f"BROKEN: {promise}", flush=True)
            self.broken.append(promise)


@contextmanager
def _repeating(steps: Sequence[Callable[[], object]], *, pause_seconds: float) -> Iterator[None]:
    """Repeat each of the *steps* in a thread of its own."""
    is_over = threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not is_over.wait(pause_seconds):
            step()

    threads = [threading.Thread(target=repeat, args=(step,), daemon=True) for step in steps]
    for thread in threads:
        thread.start()
    yield
    is_over.set()
    for thread in threads:
        thread.join()


def perform(directory: Path, old_python: str | None) -> bool:
    """Run the play in *directory*; return whether every promise has held."""
    with Processes(directory) as processes:
        print("Starting three replicas of a Django project ...", flush=True)
        play = Play(Replicas(processes))
        if old_python:
            play.replicas.start(*REPLICAS, python=old_python)
            play.upgrade_each_replica()
        else:
            play.replicas.start(*REPLICAS)
            play.stop_the_majority()
            play.kill_each_replica()
        return not play.broken


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--upgrade-from", metavar="PYTHON", help="a Python with an earlier release")
    run_in_temporary_directory(partial(perform, old_python=parser.parse_args().upgrade_from))
