"""The jobs that the project's apps declare in their modules ``schedules``."""

import atexit
import logging
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime
from inspect import iscoroutinefunction
from threading import Thread
from typing import Any, TypeVar

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.module_loading import autodiscover_modules
from typing_extensions import override

from multipaxos.django.job_modules import (
    modules_that_schedules_import,
    unimported_modules_with_jobs,
)
from multipaxos.django.stores import store
from multipaxos.joining.settings import is_isolated
from multipaxos.recipes import Schedule
from multipaxos.recipes.base.worker import check_job
from multipaxos.system.fork_safe_log import ForkSafeLogger, log
from multipaxos.system.log_once import LogOnce

Job = TypeVar("Job", bound=Callable[[datetime, int], object])

_view_log = ForkSafeLogger(logging.getLogger("django.request"))
"""The logger of failing views, whose errors Django mails to ADMINS."""


class _ReportingSchedule(Schedule):
    @override
    def report_first_failure(self, due: datetime, error: BaseException) -> None:
        message = (
            "The job %r for %s has failed. Further failures are not reported until it succeeds"
        )
        _view_log.error(message, self.key, due, exc_info=error, extra={"status_code": 500})
        _close_sql_connections()  # The report shows variables, which may run queries.


@dataclass
class _Declaration:
    recipe: Schedule
    job: Callable[[datetime, int], object]
    is_found_at_start: bool
    """Whether it was declared while Django was loading its apps, or we their schedules."""
    started_in_pid: int | None = None
    running_in_pid: int | None = None
    """The process that is running the job now. A flag would also be set in its forked children."""

    def start(self) -> None:
        if self.started_in_pid != os.getpid():
            self.started_in_pid = os.getpid()
            self.recipe.start(self._run)
            atexit.register(self.recipe.stop)

    def _run(self, due: datetime, token: int) -> object:
        self.running_in_pid = os.getpid()
        try:
            return self.job(due, token)
        finally:
            self.running_in_pid = None
            _close_sql_connections()


def _close_sql_connections() -> None:
    """Django does this only at the end of a request."""
    for connection in connections.all(initialized_only=True):
        # With gevent and --preload, an unused one belongs to another greenlet, and would raise.
        if connection.connection is not None:
            connection.close()


@dataclass
class _Progress:
    is_discovering: bool = False
    has_discovered: bool = False


_declarations: dict[str, _Declaration] = {}
_progress = _Progress()
_warnings = LogOnce()


def schedule(*, key: str, **options: Any) -> Callable[[Job], Job]:
    """
    Declare a function ``job(due, token)`` in an app's ``schedules.py`` as a scheduled job.

    *key* names the schedule in the cluster. The *options*, such as *cron*, *zone* and
    *every_seconds*, are those of :class:`~multipaxos.recipes.Schedule`, except that *zone* defaults
    to the setting ``TIME_ZONE``. The function is returned unchanged, so a test can call it. Raises
    ImproperlyConfigured.
    """
    if options.get("cron") is not None:
        options.setdefault("zone", settings.TIME_ZONE)

    def declare(job: Job) -> Job:
        if iscoroutinefunction(job):
            raise ImproperlyConfigured(
                f"the job {key!r} must not be async: use async_to_sync in it"
            )
        try:
            check_job(job, "due", "token", may_be_async=False)
            recipe = _ReportingSchedule(store, key=key, **options)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"the schedule {key!r} is invalid: {error}") from None
        if key in _declarations:
            raise ImproperlyConfigured(f"two schedules have the key {key!r}: rename either")
        _declarations[key] = _Declaration(recipe, job, _progress.is_discovering or not apps.ready)
        if _progress.has_discovered:
            _log_misplaced_jobs()
        return job

    return declare


def declared_keys() -> list[str]:
    """Import the declarations, and return their keys."""
    _progress.is_discovering = not _progress.has_discovered
    try:
        autodiscover_modules("schedules")
    finally:
        _progress.is_discovering = False
    _progress.has_discovered = True
    _log_misplaced_jobs()
    return sorted(_declarations)


def misplaced_job_warnings() -> Iterator[str]:
    """After the discovery, describe each job that a web server would not find at its start."""
    if is_isolated():
        return  # Tests may declare jobs of their own.
    found_modules = modules_that_schedules_import()
    subjects = [
        f"The job {key!r}"
        for key, declaration in [*_declarations.items()]
        if not declaration.is_found_at_start
        and getattr(declaration.job, "__module__", None) not in found_modules
    ]
    subjects += [f"A job in {module}" for module in unimported_modules_with_jobs()]
    for subject in subjects:
        yield (
            f"{subject} may never run, because web servers do not import its declaration when "
            "they start. Move it to an installed app's schedules.py, or import it there."
        )


def _log_misplaced_jobs() -> None:
    for warning in misplaced_job_warnings():
        if _warnings.is_due(warning):
            log.warning("%s", warning)


def start_all() -> None:
    """Run the declared jobs until this process exits. A second call starts nothing twice."""
    for key in declared_keys():
        _declarations[key].start()


def warn_of_running_jobs() -> None:
    """At the exit of a web server's process, name the jobs for which the process must wait."""
    for key, declaration in [*_declarations.items()]:
        if declaration.running_in_pid == os.getpid():
            log.warning(
                "this web process is exiting, and waits for the job %r. The web server may kill it "
                "first. If the job is long, set MULTIPAXOS_WEB_SCHEDULES = False, and run "
                "'python manage.py runschedules' in one or more replicas",
                key,
            )


def stop_all() -> None:
    """Stop all schedules at once, so that none begins a run while another's job is awaited."""
    started = [each for each in _declarations.values() if each.started_in_pid == os.getpid()]
    stops = [declaration.recipe.stop for declaration in started]
    threads = [Thread(target=stop, daemon=True) for stop in stops]
    for stop, thread in zip(stops, threads, strict=True):
        atexit.unregister(stop)
        thread.start()
    for thread in threads:
        thread.join()
