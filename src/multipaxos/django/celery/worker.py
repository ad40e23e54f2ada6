"""
Makes a Celery worker on our broker begin a task again if its process dies, three times in all.

Importing this module connects it to Celery's signals.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any

from celery import VERSION, bootsteps, current_app, signals, states
from celery.app.annotations import resolve_all as resolve_annotations
from celery.app.trace import build_tracer
from celery.exceptions import MaxRetriesExceededError, Terminated, WorkerLostError
from celery.worker.state import active_requests
from redis import Redis, RedisError

from multipaxos.django.celery.delivery import ATTEMPT_PROPERTY, Channel
from multipaxos.django.stores import broker_url
from multipaxos.system.forking import restart_after_fork

ATTEMPTS_MAX = 3
COUNT_TIMEOUT_SECONDS = 2.0
"""After this time, a task begins uncounted. An outage must not use up the task's time limit."""
COUNT_EXPIRY_SECONDS = 30 * 24 * 3600
"""Removes the count of a task that was purged."""


class _HoldTasks(bootsteps.StartStopStep):
    """Runs whenever the worker has connected, before it takes tasks."""

    requires = ("celery.worker.consumer.tasks:Tasks",)
    _must_mend_pool = VERSION < (5, 7)

    def start(self, consumer: Any) -> None:
        channel = consumer.task_consumer.channel
        if channel.ack_emulation:
            channel.hold_tasks(consumer.controller)
        if self._must_mend_pool and consumer.pool.uses_semaphore and consumer.pool.flush:
            self._must_mend_pool = False
            _keep_running_jobs(consumer.pool)


def _keep_running_jobs(pool: Any) -> None:
    """At a broken connection, older pools forget their running tasks, and acknowledge none."""
    own_flush = pool.flush
    jobs = pool._pool._cache  # noqa: SLF001

    def flush() -> None:
        running = {number: job for number, job in jobs.items() if job.accepted()}
        own_flush()
        jobs.update({number: job for number, job in running.items() if not job.ready()})

    pool.flush = flush


def _prepare_worker(sender: Any, **_: Any) -> None:
    if _uses_our_broker(sender.app):
        sender.app.steps["consumer"].add(_HoldTasks)
        _prepare_tasks(sender.app)


def _prepare_spawned_child(sender: str | None, **_: Any) -> None:
    """Repeat the preparation in a process that has inherited nothing, as on macOS."""
    if os.environ.get("FORKED_BY_MULTIPROCESSING") and _uses_our_broker(current_app):
        _prepare_tasks(current_app)
        for name, task in current_app.tasks.items():
            task.__trace__ = build_tracer(name, task, task.app.loader, sender, app=task.app)


def _uses_our_broker(app: Any) -> bool:
    transport = app.connection_for_read().get_transport_cls()
    return issubclass(getattr(transport, "Channel", object), Channel)


def _prepare_tasks(app: Any) -> None:
    """Change two of Celery's defaults, and count the attempts."""
    celery_defaults = app.conf.maps[-1]
    for name in celery_defaults.keys() & {"task_acks_late", "CELERY_ACKS_LATE"}:
        celery_defaults[name] = True
    for task in app.tasks.values():
        if not _has_own_acks_late(task):
            type(task).acks_late = app.conf.task_acks_late
        if task.reject_on_worker_lost is None:
            type(task).reject_on_worker_lost = True
        if task.acks_late:
            _count_before_start(type(task))


def _has_own_acks_late(task: Any) -> bool:
    """
    Return whether the project has given *task* this option.

    Celery may have bound the task before Django has loaded our app. Binding adds ``__bound__`` to
    the task's class, and only then copies the settings into the class.
    """
    if any("acks_late" in options for options in resolve_annotations(task.app.annotations, task)):
        return True
    names = next(list(vars(base)) for base in type(task).__mro__ if "acks_late" in vars(base))
    return "__bound__" not in names[: names.index("acks_late")]


def _count_before_start(task_class: Any) -> None:
    """Use the only hook whose exception Celery records as the task's failure."""
    own_before_start = task_class.before_start

    def before_start(task: Any, *arguments: Any, **keywords: Any) -> None:
        _count_attempt(task)
        own_before_start(task, *arguments, **keywords)

    task_class.before_start = before_start


def _count_attempt(task: Any) -> None:
    if attempt := _attempt_of(task):
        key, name = attempt
        with suppress(RedisError):
            transaction = _client().pipeline()
            transaction.sadd(key, name).expire(key, COUNT_EXPIRY_SECONDS).scard(key)
            if transaction.execute()[-1] > ATTEMPTS_MAX:
                raise MaxRetriesExceededError(f"its process died in all {ATTEMPTS_MAX} attempts")


def _uncount_rejection(task: Any, state: str, **_: Any) -> None:
    """Let a task raise ``Reject(requeue=True)`` as often as it likes."""
    if state == states.REJECTED and (attempt := _attempt_of(task)):
        with suppress(RedisError):
            _client().srem(*attempt)


def _attempt_of(task: Any) -> tuple[str, str] | None:
    return (task.request.properties or {}).get(ATTEMPT_PROPERTY)


@cache
def _client() -> Any:
    return Redis.from_url(broker_url(), socket_timeout=COUNT_TIMEOUT_SECONDS)


restart_after_fork(_client.cache_clear)


def _note_request(request: Any, **_: Any) -> None:
    channel, tag = request.message.channel, request.message.delivery_tag
    if isinstance(channel, Channel) and channel.holder and channel.holds(tag):
        channel.holder.tasks[tag].request = request
        _mend_endings(request, delete=lambda: channel.settle(tag, requeue=False))


def _mend_endings(request: Any, delete: Callable[[], None]) -> None:
    """Handle two endings that Celery mistakes, so that exactly the deaths are repeated."""
    on_return, on_failure = request.on_success, request.on_failure

    def on_return_or_delete(*arguments: Any, **keywords: Any) -> Any:
        try:
            return on_return(*arguments, **keywords)
        except Exception:  # As after a task's MemoryError. Celery would never acknowledge it.
            delete()
            raise

    def on_failure_or_death(failure: Any, *arguments: Any, **keywords: Any) -> Any:
        # Once a process has survived a revocation, the pool reports its death as another one.
        if issubclass(failure.type, Terminated) and request in active_requests:
            failure.exception = WorkerLostError("the task's process has died")
        return on_failure(failure, *arguments, **keywords)

    request.on_success, request.on_failure = on_return_or_delete, on_failure_or_death


signals.worker_init.connect(_prepare_worker)
signals.worker_process_init.connect(_prepare_spawned_child)
signals.task_received.connect(_note_request)
signals.task_postrun.connect(_uncount_rejection)
