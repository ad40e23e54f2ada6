"""
The stored form of a task and of its attempts, and the resulting ``TaskResult``.

The first entry of a history is the task's message. Each further entry is an attempt, or says that
an operator has retried the task. An attempt's end replaces its beginning.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime
from math import ceil
from typing import Any, Self

from django.conf import settings
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.utils.module_loading import import_string

from multipaxos.recipes.queueing.layout import RETRIED


@dataclass(kw_only=True)
class _Entry:
    """Times are Unix times."""

    @property
    def serialized(self) -> str:
        return json.dumps({name: value for name, value in vars(self).items() if value is not None})

    @classmethod
    def parse(cls, stored: str) -> Self:
        """Ignore any fields that a newer release has added."""
        values = json.loads(stored)
        return cls(**{each.name: values[each.name] for each in fields(cls) if each.name in values})


@dataclass(kw_only=True)
class Message(_Entry):
    """A call of the task with the dotted path *task*. It is also the text of the queue's item."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    enqueued_at: float
    run_after: float | None = None

    @property
    def due_ms(self) -> int:
        """When the item is first due. Any retry gives the item a later time."""
        return ceil(1000 * max(self.enqueued_at, self.run_after or 0))


@dataclass(kw_only=True)
class Attempt(_Entry):
    """One worker's attempt at a task. *status* is the task's, so READY announces a retry."""

    token: int
    """The token of the worker's claim, which identifies the attempt."""
    status: str = "RUNNING"
    worker_id: str | None = None
    """None if the task could not be started."""
    started_at: float | None = None
    ended_at: float | None = None
    return_value: Any = None
    error_class: str | None = None
    traceback: str | None = None


@dataclass
class History:
    """What has happened to the task of *message*."""

    message: Message
    attempts: dict[int, Attempt] = field(default_factory=dict)
    status: str = "READY"
    failures: int = 0
    """How often the task has raised since it was enqueued, or since an operator retried it."""

    @classmethod
    def parse(cls, entries: Sequence[str]) -> Self:
        """Return the history that is stored as *entries*."""
        history = cls(Message.parse(entries[0]))
        for entry in entries[1:]:
            if entry == RETRIED:
                history.status, history.failures = "READY", 0
            else:
                history.add(Attempt.parse(entry))
        return history

    def add(self, attempt: Attempt) -> None:
        """Record the beginning or the end of *attempt*."""
        known = self.attempts.get(attempt.token)
        if known is not None and known.ended_at is not None:
            return
        self.attempts[attempt.token] = attempt
        # A worker that has lost its claim may still write, but it no longer decides the status.
        if attempt.token == max(self.attempts):
            self.status = attempt.status
            self.failures += attempt.error_class is not None

    def result(self, task: Task, result_id: str) -> TaskResult:
        """Return Django's view of this history."""
        attempts = [attempt for _, attempt in sorted(self.attempts.items())]
        start_times = [attempt.started_at for attempt in attempts if attempt.started_at]
        has_ended = self.status in {"SUCCESSFUL", "FAILED"}
        result = TaskResult(
            task=task,
            id=result_id,
            status=TaskResultStatus(self.status),
            enqueued_at=to_datetime(self.message.enqueued_at),
            started_at=to_datetime(start_times[0] if start_times else None),
            last_attempted_at=to_datetime(start_times[-1] if start_times else None),
            finished_at=to_datetime(attempts[-1].ended_at if has_ended else None),
            args=self.message.args,
            kwargs=self.message.kwargs,
            backend=task.backend,
            errors=[
                TaskError(exception_class_path=attempt.error_class, traceback=attempt.traceback)
                for attempt in attempts
                if attempt.error_class
            ],
            worker_ids=[attempt.worker_id for attempt in attempts if attempt.worker_id],
        )
        if self.status == "SUCCESSFUL":
            # Django's own backends also set it like this.
            object.__setattr__(result, "_return_value", attempts[-1].return_value)
        return result


def import_task(path: str) -> Task:
    """Return the task at the dotted *path*. Raises ImportError, or whatever its module raises."""
    task = import_string(path)
    if not isinstance(task, Task):
        raise ImportError(f"{path} is not a task")  # noqa: TRY004 - as if the name were missing
    return task


def to_datetime(seconds: float | None) -> datetime | None:
    """Return a Unix time in the form of Django's ``timezone.now()``."""
    if seconds is None:
        return None
    return datetime.fromtimestamp(seconds, UTC if settings.USE_TZ else None)
