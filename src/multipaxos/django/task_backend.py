"""
The backend of ``django.tasks``, which needs Django 6.0. ``tasking`` explains how it works.

This module must not be named ``tasks``: Celery imports that module of each app, also on Django 5.2.
"""

from functools import cached_property
from typing import Any

from django.tasks import Task, TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils.asyncio import async_unsafe

from multipaxos.django import options
from multipaxos.django.tasking.queue import TaskQueue, task_queue


class TaskBackend(BaseTaskBackend):
    """One entry of ``TASKS``. Django's base class documents the methods."""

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
