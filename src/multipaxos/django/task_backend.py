"""
The backend of ``django.tasks``, which needs Django 6.0. ``tasking`` explains how it works.

This module must not be named ``tasks``: Celery imports that module of each app, also on Django 5.2.
"""

from functools import cached_property
from typing import Any

from asgiref.sync import sync_to_async
from django.tasks import Task, TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils.asyncio import async_unsafe

from multipaxos.django import options
from multipaxos.django.stores import store
from multipaxos.django.tasking.queue import TaskQueue, is_result_id, task_queue
from multipaxos.django.tasking.task import UniqueTask


class TaskBackend(BaseTaskBackend):
    """One entry of ``TASKS``. Django's base class documents the methods."""

    task_class = UniqueTask
    supports_priority = True
    supports_defer = True
    supports_async_task = True
    supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._entry = params

    @cached_property
    def _queues(self) -> dict[str, TaskQueue]:
        # An error in the constructor would keep the system checks from reporting it.
        queues = options.parse_task_entry(self.alias, self._entry)
        return {queue.name: task_queue(queue) for queue in queues}

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        self.validate_task(task)
        return self._queues[task.queue_name].enqueue(task, args, kwargs)

    def get_result(self, result_id: str) -> TaskResult:
        for queue in self._queues.values():
            if result := queue.find_result(str(result_id)):
                return result
        raise TaskResultDoesNotExist(result_id)

    def cancel(self, target: str | TaskResult | Task) -> bool:
        """
        Remove a task unless a worker has claimed it; return whether this call has removed it.

        *target* is a result, its id, or ``task.using(unique=...)`` for the newest such call. The
        result then has failed, with a CancelledError.
        """
        store.outage.raise_if_out()
        queues = self._queues.values()
        if isinstance(target, Task):
            if (unique := getattr(target, "unique", None)) is None:
                raise TypeError("pass a result, its id, or task.using(unique=...)")
            return self._queues[target.queue_name].cancel_unique(target.module_path, unique)
        result_id = str(target.id if isinstance(target, TaskResult) else target)
        return is_result_id(result_id) and any(queue.cancel(int(result_id)) for queue in queues)

    async def acancel(self, target: str | TaskResult | Task) -> bool:
        """:meth:`cancel` for async code."""
        return await sync_to_async(self.cancel)(target)

    @async_unsafe  # type: ignore[untyped-decorator]
    def run_queued(self) -> list[TaskResult]:
        """
        For tests: run the due tasks in this thread, until none is left. Return their results.

        The tasks see the test's SQL transaction. A task that raises is recorded as failed.
        """
        results: list[TaskResult] = []
        while new_results := [each for queue in self._queues.values() for each in queue.run_due()]:
            results += new_results
        return results
