"""The jobs that the project's apps declare in their modules ``schedules``."""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from inspect import iscoroutinefunction
from typing import Any, TypeVar

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import autodiscover_modules
from typing_extensions import override

from multipaxos.django import workers
from multipaxos.django.options import TaskQueueOptions
from multipaxos.django.scheduling.job_modules import (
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
        workers.close_sql_connections()  # The report shows variables, which may run queries.


@dataclass
class _Declaration:
    recipe: Schedule
    job: Callable[[datetime, int], object]
    is_found_at_start: bool
    """Whether it was declared while Django was loading its apps, or we their schedules."""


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


def start_all(task_queues: Sequence[TaskQueueOptions]) -> None:
    """Run the declared jobs, and the tasks of *task_queues*, until this process exits."""
    for key in declared_keys():
        workers.start(_declarations[key].recipe, _declarations[key].job)
    if task_queues:
        from multipaxos.django.tasking.queue import start_workers  # noqa: PLC0415 - needs Django 6

        start_workers(task_queues)
