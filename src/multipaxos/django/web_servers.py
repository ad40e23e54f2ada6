"""Starts and stops schedules and tasks at the right moments for gunicorn and uvicorn."""

import asyncio
import atexit
import os
import sys
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from inspect import currentframe
from threading import Thread
from traceback import walk_stack
from types import FrameType
from typing import Any

from multipaxos.django import jobs, options, workers
from multipaxos.system.threads import start_daemon

POLL_SECONDS = 0.1


@cache
def run_schedules() -> None:
    """
    Run the schedules and tasks in the processes of the web server that is loading the project.

    They must not run in gunicorn's master. It reaps every child, so a job would not see its
    commands fail. A program that becomes that master only later stops them at its first worker.
    """
    os.register_at_fork(after_in_parent=_stop_in_master, after_in_child=_start_in_worker)
    if _masters_frames():
        jobs.declared_keys()
    else:
        _start()


def _start() -> None:
    jobs.start_all(options.task_queues())
    # The newest handler runs first, so the warning comes before the wait for the jobs.
    atexit.unregister(workers.warn_of_running_jobs)
    atexit.register(workers.warn_of_running_jobs)
    # A script may import uvicorn only after the project.
    if {"uvicorn", "django.core.asgi"} & sys.modules.keys() and find_spec("uvicorn"):
        _stop_with_uvicorn(import_module("uvicorn").Server)


def _masters_frames() -> list[FrameType]:
    """Return the callers' frames if gunicorn's master is among them; otherwise none."""
    frames = [frame for frame, _ in walk_stack(currentframe())]
    modules = {frame.f_globals.get("__name__") for frame in frames}
    is_master = (
        modules & {"gunicorn.app.base", "gunicorn.arbiter"}
        and "gunicorn.workers.base" not in modules
    )
    return frames if is_master else []


def _new_worker() -> Any:
    """At a fork, return gunicorn's object for the worker that its master is spawning, or None."""
    spawns = (frame for frame in _masters_frames() if frame.f_code.co_name == "spawn_worker")
    return next((frame.f_locals.get("worker") for frame in spawns), None)


def _stop_in_master() -> None:
    if _new_worker():
        start_daemon(workers.stop_all)


def _start_in_worker() -> None:
    """Let a new worker start the jobs, once it has its user and gevent's patches."""
    if worker := _new_worker():
        serve = worker.run

        def start_and_serve() -> None:
            _start()
            serve()

        worker.run = start_and_serve


@cache
def _stop_with_uvicorn(server_class: Any) -> None:
    """After its shutdown, uvicorn ends its process with the signal, which skips ``atexit``."""
    shut_down = server_class.shutdown

    async def shut_down_and_await_jobs(server: Any, *arguments: Any, **options: Any) -> None:
        workers.warn_of_running_jobs()
        stopper = Thread(target=workers.stop_all, daemon=True)
        stopper.start()
        await shut_down(server, *arguments, **options)
        while stopper.is_alive() and not server.force_exit:  # noqa: ASYNC110 - a signal sets it
            await asyncio.sleep(POLL_SECONDS)

    server_class.shutdown = shut_down_and_await_jobs
