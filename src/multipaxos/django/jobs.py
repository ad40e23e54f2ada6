"""The jobs that the project's apps declare in their modules ``schedules``."""

import atexit
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from inspect import iscoroutinefunction
from threading import Thread
from typing import Any, TypeVar

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.module_loading import autodiscover_modules

from multipaxos.django.stores import store
from multipaxos.recipes.schedule import Schedule, check_signature

Job = TypeVar("Job", bound=Callable[[datetime, int], object])


@dataclass
class _Declaration:
    recipe: Schedule
    job: Callable[[datetime, int], object]
    is_started: bool = False

    def run(self, due: datetime, token: int) -> None:
        try:
            self.job(due, token)
        finally:
            connections.close_all()  # Django does this only at the end of a request.


_declarations: dict[str, _Declaration] = {}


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
            check_signature(job)
            recipe = Schedule(store, key=key, **options)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"the schedule {key!r} is invalid: {error}") from None
        if key in _declarations:
            raise ImproperlyConfigured(f"two schedules have the key {key!r}: rename either")
        _declarations[key] = _Declaration(recipe, job)
        return job

    return declare


def declared_keys() -> list[str]:
    """Import the declarations, and return their keys."""
    autodiscover_modules("schedules")
    return sorted(_declarations)


def start_all() -> None:
    """Run the declared jobs until this process exits. A second call starts nothing twice."""
    for key in declared_keys():
        declaration = _declarations[key]
        if not declaration.is_started:
            declaration.is_started = True
            declaration.recipe.start(declaration.run)
            atexit.register(declaration.recipe.stop)


def stop_all() -> None:
    """Stop all schedules at once, so that none begins a run while another's job is awaited."""
    stops = [declaration.recipe.stop for declaration in _declarations.values()]
    threads = [Thread(target=stop, daemon=True) for stop in stops]
    for stop, thread in zip(stops, threads, strict=True):
        atexit.unregister(stop)
        thread.start()
    for thread in threads:
        thread.join()
