"""Reads the project's settings. An invalid value raises ImproperlyConfigured, with its cure."""

import os
import sys
from collections.abc import Mapping
from math import inf
from typing import Any, NamedTuple

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from multipaxos.joining.application.api import LAST_DATABASE

APP = "multipaxos.django"
MIDDLEWARE = "multipaxos.django.middleware"
SESSION_ENGINE = "multipaxos.django.sessions"
TRANSPORT = "multipaxos.django.broker:Transport"
RESULT_BACKEND = "multipaxos.django.results:Backend"
CHANNEL_LAYER = "multipaxos.django.channels.ChannelLayer"
TASK_BACKEND = "multipaxos.django.task_backend.TaskBackend"
DEFAULT_TASK_OPTIONS: dict[str, Any] = {
    "ATTEMPTS": 1,
    "CONCURRENCY": 1,
    "TIME_LIMIT_SECONDS": None,
    "RESULT_SECONDS": 24 * 3600,
}
DEFAULT_CACHE_MIB = 64
DEFAULT_DATABASES = {"broker": 13, "sessions": 14, "cache": 15}
BROKER_URL_NAMES = ("CELERY_BROKER_URL", "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL")


class TaskQueueOptions(NamedTuple):
    """One of the QUEUES in the entry *alias* of TASKS, with that entry's OPTIONS."""

    alias: str
    name: str
    attempts: int
    concurrency: int
    time_limit_seconds: int | None
    result_seconds: int

    @property
    def key(self) -> str:
        """The queue's key in database 0."""
        return f"django-tasks/{self.alias}/{self.name}"


def require_app() -> None:
    """Raise unless the app is installed, because only the app keeps tests from real data."""
    if not settings.configured:
        raise ImproperlyConfigured(
            f"{APP} is used before Django's settings are loaded. In settings.py, use only its "
            "redis_url(). Call django.setup() first in a script"
        )
    if not any(name == APP or name.startswith(f"{APP}.") for name in settings.INSTALLED_APPS):
        raise ImproperlyConfigured(f'add "{APP}" to INSTALLED_APPS')


def cache_bytes_max() -> float:
    """Return the size that all aliases of the cache share."""
    mib = getattr(settings, "MULTIPAXOS_CACHE_MIB", DEFAULT_CACHE_MIB)
    if type(mib) not in (int, float) or not 0 < mib < inf:
        raise ImproperlyConfigured(
            f"MULTIPAXOS_CACHE_MIB must be a positive number, such as 64, and not {mib!r}"
        )
    return float(mib * 2**20)


def local_cache_bytes_max() -> float:
    """Return the memory that each process has for local copies of the cache's entries."""
    mib = getattr(settings, "MULTIPAXOS_LOCAL_CACHE_MIB", 0)
    if type(mib) not in (int, float) or not 0 <= mib < inf:
        raise ImproperlyConfigured(
            f"MULTIPAXOS_LOCAL_CACHE_MIB must be a number, such as 8, or 0 for no copies, and not "
            f"{mib!r}"
        )
    return float(mib * 2**20)


def databases() -> dict[str, int]:
    """Return the number of each part's database."""
    chosen = getattr(settings, "MULTIPAXOS_DATABASES", {})
    if not isinstance(chosen, dict) or not chosen.keys() <= DEFAULT_DATABASES.keys():
        raise ImproperlyConfigured(
            f"MULTIPAXOS_DATABASES must be a dict like {DEFAULT_DATABASES}, and not {chosen!r}"
        )
    numbers = DEFAULT_DATABASES | chosen
    are_valid = all(type(n) is int and 1 <= n <= LAST_DATABASE for n in numbers.values())
    if not are_valid or len(set(numbers.values())) < len(numbers):
        raise ImproperlyConfigured(
            f"MULTIPAXOS_DATABASES must give each part its own number from 1 to {LAST_DATABASE}, "
            f"but the numbers are {numbers}"
        )
    return numbers


def runs_schedules_in_web_processes() -> bool:
    """Return whether the middleware starts the schedules and the workers of tasks."""
    value = getattr(settings, "MULTIPAXOS_WEB_SCHEDULES", True)
    if type(value) is not bool:
        raise ImproperlyConfigured(f"MULTIPAXOS_WEB_SCHEDULES must be True or False, not {value!r}")
    return value


def occupied_databases() -> dict[int, str]:
    """Return the name of each part that the project uses, by the number of its database."""
    is_used = {
        "broker": uses_broker() or uses_results() or bool(channel_layers()),
        "sessions": uses_sessions(),
        "cache": bool(cache_aliases()),
    }
    return {number: part for part, number in databases().items() if is_used[part]}


def cache_aliases() -> dict[str, dict[str, Any]]:
    """Return the entries of CACHES that use our backend."""
    entries = settings.CACHES.items()
    return {alias: entry for alias, entry in entries if _is_our_class(entry.get("BACKEND", ""))}


def uses_sessions() -> bool:
    """Return whether the project uses our session engine."""
    return _is_our_class(f"{settings.SESSION_ENGINE}.SessionStore")


def uses_broker() -> bool:
    """Return whether the settings name our transport."""
    transport = getattr(settings, "CELERY_BROKER_TRANSPORT", None)
    return transport in _spellings(TRANSPORT)


def uses_results() -> bool:
    """Return whether the settings name our backend for Celery's results."""
    backend = getattr(settings, "CELERY_RESULT_BACKEND", None)
    return backend in _spellings(RESULT_BACKEND)


def channel_layers() -> list[dict[str, Any]]:
    """Return the entries of CHANNEL_LAYERS that name our layer."""
    entries = getattr(settings, "CHANNEL_LAYERS", {}).values()
    return [entry for entry in entries if entry.get("BACKEND") == CHANNEL_LAYER]


def task_queues() -> list[TaskQueueOptions]:
    """Return the queues of all entries of TASKS that use our backend."""
    queues = []
    for alias, entry in getattr(settings, "TASKS", {}).items():
        backend = entry.get("BACKEND", "")
        if backend == TASK_BACKEND and django.VERSION < (6, 0):
            raise ImproperlyConfigured(f"{TASK_BACKEND} needs Django 6.0: upgrade, or use Celery")
        if _is_our_class(backend):
            queues += parse_task_entry(alias, entry)
    return queues


def parse_task_entry(alias: str, entry: Mapping[str, Any]) -> list[TaskQueueOptions]:
    """Return the queues of one *entry* of TASKS."""
    names = entry.get("QUEUES", ["default"])
    is_list = isinstance(names, list | tuple | set | frozenset)
    if not (is_list and names and all(isinstance(name, str) for name in names)):
        raise ImproperlyConfigured(
            f'TASKS[{alias!r}]["QUEUES"] must name each queue that the workers should serve, as '
            f'in ["default"], and not be {names!r}'
        )
    chosen = entry.get("OPTIONS", {})
    if not (
        isinstance(chosen, dict)
        and chosen.keys() <= DEFAULT_TASK_OPTIONS.keys()
        and all(
            (type(count) is int and 1 <= count <= 10**9) or count is DEFAULT_TASK_OPTIONS[name]
            for name, count in chosen.items()
        )
    ):
        raise ImproperlyConfigured(
            f'TASKS[{alias!r}]["OPTIONS"] must be a dict like {DEFAULT_TASK_OPTIONS}, with whole '
            f"numbers from 1 up, and not {chosen!r}"
        )
    values = {name.lower(): value for name, value in (DEFAULT_TASK_OPTIONS | chosen).items()}
    return [TaskQueueOptions(alias, name, **values) for name in dict.fromkeys(names)]


def check_no_channel_hosts(config: Mapping[str, Any]) -> None:
    """Raise if the *config* of our channel layer names a Redis, which would be ignored."""
    if config.get("hosts"):
        raise ImproperlyConfigured(
            f'{CHANNEL_LAYER} keeps its messages in the cluster: remove "hosts" from its CONFIG'
        )


def check_no_celery_urls() -> None:
    """Raise if Celery has a URL beside our transport or backend. Some would win, even in tests."""
    _check_no_broker_url()
    _check_no_result_variable()


def _check_no_broker_url() -> None:
    if not uses_broker():
        return
    sources = [f"the setting {name}" for name in BROKER_URL_NAMES if getattr(settings, name, None)]
    sources += [f"the variable {name}" for name in BROKER_URL_NAMES if os.environ.get(name)]
    celery = sys.modules.get("celery")
    if not sources and celery and celery.current_app.conf.broker_write_url:
        sources.append("the broker's URL in the code that configures Celery")
    if sources:
        raise ImproperlyConfigured(
            f"CELERY_BROKER_TRANSPORT already names the broker: remove {' and '.join(sources)}. "
            "If an application fills in a default, set it to None"
        )


def _check_no_result_variable() -> None:
    variable = os.environ.get("CELERY_RESULT_BACKEND")
    if uses_results() and variable and variable not in _spellings(RESULT_BACKEND):
        raise ImproperlyConfigured(
            "Celery prefers the variable CELERY_RESULT_BACKEND to the setting: remove the variable"
        )


def _spellings(path: str) -> tuple[str, str]:
    return path, path.replace(":", ".")


def _is_our_class(path: str) -> bool:
    """Return whether *path* names a class of this package, or a subclass."""
    try:
        bases = import_string(path).__mro__
    except Exception:  # noqa: BLE001 - Django reports a broken backend when it is used
        return False
    return any(base.__module__.startswith(f"{APP}.") for base in bases)
