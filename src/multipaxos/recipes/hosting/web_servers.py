"""
Starts and stops the workers at the right moments for each web server.

A *parent* is gunicorn's or uWSGI's master, or a reloader. It runs no job. A master reaps every
child, so a job would not see its commands fail. And a reloader would keep running the old code.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import cache, wraps
from inspect import currentframe
from traceback import walk_stack
from types import FrameType
from typing import Any, NamedTuple

from multipaxos.recipes.execution.calls import log
from multipaxos.recipes.hosting.registry import REGISTRY
from multipaxos.system.forking import restart_after_fork
from multipaxos.system.import_hooks import when_imported
from multipaxos.system.threads import start_daemon

POLL_SECONDS = 0.1
_MAIN_BLOCK_WARNING = (
    "no job runs in the process of uvicorn's reloader. The server's own process runs a job only if "
    "the application starts it, and not a block under: if __name__ == '__main__'"
)


class Start(NamedTuple):
    """A program's call of ``start``, on a recipe that runs its jobs in threads."""

    start: Callable[[], None]
    request_stop: Callable[[], None]


starts: dict[object, Start] = {}
"""
The start of each recipe that the program has not stopped since. A parent leaves these to its
children, also if it becomes a parent only later.
"""


def is_parent() -> bool:
    """Return whether a web server is loading the application in its parent process."""
    frames = _callers()
    modules = {_module_of(frame) for frame in frames}
    is_in_gunicorn = not modules.isdisjoint({"gunicorn.app.base", "gunicorn.arbiter"})
    if is_in_gunicorn and not any(map(_is_child_of_gunicorns_fork, frames)):
        return True
    if "hypercorn.run" in modules:
        return modules.isdisjoint({"hypercorn.asyncio.run", "hypercorn.trio.run"})
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "masterpid") and uwsgi.masterpid() == os.getpid()


def adapt() -> None:
    """Adapt any web server that runs in this process. Call this at each start of a worker."""
    _install_hooks()
    if (worker := _gunicorns_worker()) and worker.max_requests < sys.maxsize:
        _retire_after_jobs(worker)


@cache
def _install_hooks() -> None:
    if hasattr(os, "register_at_fork"):  # Platforms without it have no fork.
        os.register_at_fork(after_in_parent=_stop_in_gunicorns_master)
        restart_after_fork(_start_in_child)
    when_imported("uvicorn.server", lambda module: _end_with_uvicorn(module.Server))
    when_imported(
        "uvicorn.supervisors.basereload",
        lambda module: _stop_before(module.BaseReload, "run", _MAIN_BLOCK_WARNING),
    )
    when_imported(
        "werkzeug._reloader",
        lambda module: _stop_before(module.ReloaderLoop, "restart_with_reloader"),
    )
    when_imported(
        "django.utils.autoreload", lambda module: _stop_before(module, "restart_with_reloader")
    )


def _callers() -> list[FrameType]:
    return [frame for frame, _ in walk_stack(currentframe())]


def _module_of(frame: FrameType) -> object:
    return frame.f_globals.get("__name__")


# -- parents ---------------------------------------------------------------------------------------


def _stop_in_parent() -> None:
    for start in [*starts.values()]:
        start.request_stop()


def _stop_before(owner: object, name: str, warning: str = "") -> None:
    """Stop the workers if this process enters the reloader's loop that *owner* has as *name*."""
    if (run_reloader := getattr(owner, name, None)) is None:
        return

    @wraps(run_reloader)
    def stop_and_run(*arguments: Any, **options: Any) -> Any:
        if warning and starts:
            log.warning(warning)
        _stop_in_parent()
        return run_reloader(*arguments, **options)

    setattr(owner, name, stop_and_run)


def _stop_in_gunicorns_master() -> None:
    if _spawning_frame() and is_parent():
        start_daemon(_stop_in_parent)


def _start_in_child() -> None:
    """Repeat the parent's starts in a web server's new worker, and in no other child."""
    uwsgi: Any = sys.modules.get("uwsgi")
    frame = _spawning_frame()
    if frame and not _is_child_of_gunicorns_fork(frame):
        _start_before_serving(frame.f_locals["worker"])
    elif hasattr(uwsgi, "masterpid") and uwsgi.masterpid() == os.getppid():
        _start_after_uwsgis_hook(uwsgi)
    else:
        starts.clear()


def _start_before_serving(worker: Any) -> None:
    """Let the jobs wait until gunicorn's *worker* has its user, and gevent's patches."""
    serve = worker.run

    def start_and_serve() -> None:
        _repeat_starts()
        serve()

    worker.run = start_and_serve


def _start_after_uwsgis_hook(uwsgi: Any) -> None:
    """Only after the fork does the child know whether it is a worker, or a mule or the like."""
    programs_hook = getattr(uwsgi, "post_fork_hook", lambda: None)

    def call_hook_and_start() -> None:
        programs_hook()
        if uwsgi.worker_id():
            _repeat_starts()

    uwsgi.post_fork_hook = call_hook_and_start


def _repeat_starts() -> None:
    for start in [*starts.values()]:
        start.start()


# -- gunicorn --------------------------------------------------------------------------------------


def _spawning_frame() -> FrameType | None:
    """Return the frame in which gunicorn forks a worker, and in which that worker then lives."""
    frames = (frame for frame in _callers() if _module_of(frame) == "gunicorn.arbiter")
    return next((frame for frame in frames if frame.f_code.co_name == "spawn_worker"), None)


def _is_child_of_gunicorns_fork(frame: FrameType) -> bool:
    """Return whether ``pid = os.fork()`` has returned 0 in *frame*."""
    return _module_of(frame) == "gunicorn.arbiter" and frame.f_locals.get("pid") == 0


def _gunicorns_worker() -> Any:
    """Return gunicorn's object for this process; None unless it is a worker."""
    frame = _spawning_frame()
    worker = frame and frame.f_locals.get("worker")
    return worker if worker and worker.pid == os.getpid() else None


def _retire_after_jobs(worker: Any) -> None:
    """Enforce ``--max-requests``. gunicorn would stop serving, and then wait for the jobs."""
    requests_max, worker.max_requests = worker.max_requests, sys.maxsize
    programs_hook = worker.cfg.pre_request

    def retire() -> None:
        while not REGISTRY.has_ended():
            threading.Event().wait(POLL_SECONDS)
        worker.log.info("Autorestarting worker after its jobs.")
        os.kill(os.getpid(), signal.SIGTERM)

    def before_request(same_worker: Any, request: object) -> None:
        if worker.nr + 1 >= requests_max and not REGISTRY.is_ending:
            REGISTRY.begin_end()
            if REGISTRY.is_busy:
                start_daemon(retire)
            else:
                worker.max_requests = requests_max
        programs_hook(same_worker, request)

    worker.cfg.set("pre_request", before_request)


# -- uvicorn ---------------------------------------------------------------------------------------


async def _await_jobs(server: Any) -> None:
    """Wait for the running jobs, for as long as uvicorn's *server* would wait for requests."""
    import asyncio  # noqa: PLC0415 - blocking programs need not import it

    try:
        async with asyncio.timeout(server.config.timeout_graceful_shutdown):
            while not (REGISTRY.has_ended() or server.force_exit):  # noqa: ASYNC110 - a signal sets it
                await asyncio.sleep(POLL_SECONDS)
    except TimeoutError:
        REGISTRY.abandon()


def _end_with_uvicorn(server_class: Any) -> None:
    on_tick = server_class.on_tick
    shut_down = server_class.shutdown

    async def serve_until_jobs_have_ended(server: Any, counter: int) -> bool:
        """Under gunicorn, serve beyond ``--max-requests``, as its own kinds of worker do."""
        is_due = await on_tick(server, counter) and not server.should_exit
        if is_due and not _gunicorns_worker():
            return True
        if is_due:
            server.server_state.total_requests = 0  # Otherwise uvicorn logs the limit at each tick.
            REGISTRY.begin_end()
        return bool(server.should_exit or (REGISTRY.is_ending and REGISTRY.has_ended()))

    async def shut_down_after_jobs(server: Any, *arguments: Any, **options: Any) -> None:
        """After a signal, uvicorn ends its process with that signal, which skips Python's exit."""
        close_application = server.lifespan.shutdown

        async def await_jobs_and_close() -> None:
            await _await_jobs(server)
            if not server.force_exit:
                await close_application()

        if getattr(server, "_captured_signals", None):
            REGISTRY.begin_end()
            server.lifespan.shutdown = await_jobs_and_close
        await shut_down(server, *arguments, **options)
        if server.force_exit:
            REGISTRY.abandon()

    server_class.on_tick = serve_until_jobs_have_ended
    server_class.shutdown = shut_down_after_jobs
