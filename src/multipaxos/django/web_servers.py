"""Starts and stops the schedules at the right moments in the life of gunicorn and uvicorn."""

import asyncio
import atexit
import os
import sys
from functools import cache
from inspect import currentframe
from threading import Thread
from traceback import walk_stack
from typing import Any

from multipaxos.django import jobs

POLL_SECONDS = 0.1


@cache
def run_schedules() -> None:
    """Run the declared jobs in the processes of the web server that is loading the project."""
    modules = {frame.f_globals.get("__name__") for frame, _ in walk_stack(currentframe())}
    if "gunicorn.arbiter" in modules and "gunicorn.workers.base" not in modules:
        # This is gunicorn's master, with --preload. It reaps every child, so a job in this process
        # would not see its commands fail.
        jobs.declared_keys()
        os.register_at_fork(after_in_child=_start_with_gunicorn_worker)
    else:
        _start()


def _start() -> None:
    jobs.start_all()
    # The newest handler runs first, so the warning comes before the wait for the jobs.
    atexit.register(jobs.warn_of_running_jobs)
    if uvicorn := sys.modules.get("uvicorn.server"):
        _stop_with_uvicorn(uvicorn.Server)


def _start_with_gunicorn_worker() -> None:
    """In a new child: let a worker start the jobs, once it has its user and gevent's patches."""
    frames = [frame for frame, _ in walk_stack(currentframe())]
    spawns = (frame for frame in frames if frame.f_code.co_name == "spawn_worker")
    worker = next((frame.f_locals.get("worker") for frame in spawns), None)
    if worker is None:
        return
    serve = worker.run

    def start_and_serve() -> None:
        _start()
        serve()

    worker.run = start_and_serve


def _stop_with_uvicorn(server_class: Any) -> None:
    """After its shutdown, uvicorn ends its process with the signal, which skips ``atexit``."""
    shut_down = server_class.shutdown

    async def shut_down_and_await_jobs(server: Any, *arguments: Any, **options: Any) -> None:
        jobs.warn_of_running_jobs()
        stopper = Thread(target=jobs.stop_all, daemon=True)
        stopper.start()
        await shut_down(server, *arguments, **options)
        while stopper.is_alive() and not server.force_exit:  # noqa: ASYNC110 - a signal sets it
            await asyncio.sleep(POLL_SECONDS)

    server_class.shutdown = shut_down_and_await_jobs
