"""Starts and stops this process's workers of schedules and queues."""

import atexit
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from threading import Thread
from typing import Any

from django.db import connections

from multipaxos.recipes import Queue, Schedule
from multipaxos.system.fork_safe_log import log


@dataclass
class _Worker:
    recipe: Schedule | Queue
    job: Callable[..., object]
    pid: int = field(default_factory=os.getpid)
    """A forked child inherits this object, but not the worker."""
    runs: set[object] = field(default_factory=set)
    """One object for each run that is under way."""

    def run(self, *arguments: object) -> object:
        self.runs.add(run := object())
        try:
            return self.job(*arguments)
        finally:
            self.runs.discard(run)
            close_sql_connections()


_workers: dict[Schedule | Queue, _Worker] = {}


def _own_workers() -> list[_Worker]:
    return [worker for worker in [*_workers.values()] if worker.pid == os.getpid()]


def start(recipe: Schedule | Queue, job: Callable[..., object], **options: Any) -> None:
    """Let *recipe* run *job* until this process exits. A second call starts nothing."""
    if all(worker.recipe is not recipe for worker in _own_workers()):
        worker = _workers[recipe] = _Worker(recipe, job)
        recipe.start(worker.run, **options)
        atexit.register(recipe.stop)


def close_sql_connections() -> None:
    """Close this thread's connections. Django does that only at the end of a request."""
    for connection in connections.all(initialized_only=True):
        # With gevent and --preload, an unused one belongs to another greenlet, and would raise.
        if connection.connection is not None:
            connection.close()


def warn_of_running_jobs() -> None:
    """At the exit of a web server's process, name the jobs for which the process must wait."""
    for worker in _own_workers():
        if worker.runs:
            log.warning(
                "this web process is exiting, and waits for the job %r. The web server may kill it "
                "first. If the job is long, set MULTIPAXOS_WEB_SCHEDULES = False, and run "
                "'python manage.py runschedules' in one or more replicas",
                worker.recipe.key,
            )


def stop_all() -> None:
    """Stop all workers at once, so that none begins a run while another's job is awaited."""
    stops = [worker.recipe.stop for worker in _own_workers()]
    threads = [Thread(target=stop, daemon=True) for stop in stops]
    for stop, thread in zip(stops, threads, strict=True):
        atexit.unregister(stop)
        thread.start()
    for thread in threads:
        thread.join()
