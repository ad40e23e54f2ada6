"""Runs Celery workers on multipaxos, sends numbered tasks, and counts lost and repeated tasks."""

import itertools
import json
import logging
import os
import runpy
import sys
import threading
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

from harness.live.programs import CLUSTER_NAME, RedisCompatibleCluster, wait_for
from tools.celery import counting

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
SENDERS = 4
PREFIXES = ("broker_", "task_", "result_", "redis_", "worker_")
"""The prefixes that distinguish Celery's settings from other variables in celeryconfig.py."""
QUICK_RESTORE = {
    "visibility_timeout": 10,
    "unacked_restore_interval": 2,
    "unacked_mutex_expire": 5,
}
"""Redelivers interrupted tasks after seconds instead of an hour, since these tasks are short."""

logging.getLogger("celery").setLevel(logging.CRITICAL)  # It logs each retry of a sender.


class Run(NamedTuple):
    """One execution of the task with this *number*."""

    number: int
    worker: str
    time: float


def default_settings(url: str) -> dict[str, Any]:
    """Return Celery's default settings, with the *url* of a multipaxos proxy."""
    return {"broker_url": url, "result_backend": url, counting.HAS_ADAPTER: False}


def settings_for(servers: RedisCompatibleCluster) -> dict[str, Any]:
    """Return the settings of celeryconfig.py for *servers*, with the adapter celery_multipaxos."""
    os.environ["SERVERS"] = ",".join(f"{host}:{port}" for host, port in servers.sentinels())
    os.environ["CLUSTER"] = CLUSTER_NAME
    variables = runpy.run_path(str(HERE / "celeryconfig.py"))
    settings = {name: value for name, value in variables.items() if name.startswith(PREFIXES)}
    settings["broker_transport_options"] |= QUICK_RESTORE
    return settings | {counting.HAS_ADAPTER: True}


class Workload:
    """Runs Celery on *servers*, with a number of single-process *workers*."""

    def __init__(
        self, servers: RedisCompatibleCluster, settings: dict[str, Any], workers: int
    ) -> None:
        self.servers = servers
        self.workers = [f"worker{number}" for number in range(1, workers + 1)]
        self.acknowledged: list[int] = []
        """The numbers of the tasks that the broker has accepted."""
        self._app = counting.application(settings)
        self._numbers = itertools.count()
        self._runs = servers.programs.directory / counting.RUNS
        self._runs.touch()
        (servers.programs.directory / counting.SETTINGS).write_text(json.dumps(settings))

    def start(self) -> None:
        """Start the workers, and wait until each has run a task."""
        program = [sys.executable, "-m", counting.__name__]
        for name in self.workers:
            self.servers.programs.start(name, program, WORKER=name, PYTHONPATH=str(ROOT))
        wait_for("the workers", lambda: not self.silent_workers(seconds=1))

    def silent_workers(self, *, seconds: float) -> set[str]:
        """Send probe tasks for up to *seconds*; return the workers that ran none."""
        began = time.monotonic()
        silent = set(self.workers)
        while silent and time.monotonic() < began + seconds:
            for _ in self.workers:
                self._send_one(-1)
            time.sleep(0.2)
            silent -= {run.worker for run in self.runs() if run.time > began}
        return silent

    def send(self, count: int) -> list[threading.Thread]:
        """Begin to send tasks until *count* more are acknowledged; return the sending threads."""
        remaining = iter(range(count))

        def send_some() -> None:
            for _ in remaining:
                while not self._send_one(number := next(self._numbers)):
                    time.sleep(0.1)
                self.acknowledged.append(number)

        senders = [threading.Thread(target=send_some, daemon=True) for _ in range(SENDERS)]
        for sender in senders:
            sender.start()
        return senders

    def is_idle(self) -> bool:
        """Return whether the servers hold no task, neither queued nor unacknowledged."""
        master = self.servers.master()
        keys = ("celery", "taken", "unacked")
        return master is not None and self.servers.try_command(master, "EXISTS", *keys) == 0

    def runs(self) -> list[Run]:
        """Return all executions so far."""
        lines = self._runs.read_text().split("\n")[:-1]
        return [Run(int(number), worker, float(at)) for number, worker, at in map(str.split, lines)]

    def lost(self) -> int:
        """Return how many acknowledged tasks have not run."""
        return len(set(self.acknowledged) - {run.number for run in self.runs()})

    def repeated(self) -> int:
        """Return how many acknowledged tasks have run more than once."""
        times = Counter(run.number for run in self.runs())
        return sum(times[number] > 1 for number in self.acknowledged)

    def without_result(self) -> int:
        """Return how many acknowledged tasks have no result in the backend."""
        backend = self._app.backend
        keys = [backend.get_key_for_task(f"task{number}") for number in self.acknowledged]
        batches = (keys[start : start + 500] for start in range(0, len(keys), 500))
        return sum(backend.mget(batch).count(None) for batch in batches)

    def _send_one(self, number: int) -> bool:
        try:
            self._app.tasks["note"].apply_async((number,), task_id=f"task{number}")
        except Exception:  # noqa: BLE001 - during a fault, Celery raises errors of many kinds
            with (self.servers.programs.directory / "senders.log").open("a") as log:
                traceback.print_exc(file=log)
            return False
        return True
