"""
The stored form of a task and of its attempts, and the resulting ``TaskResult``.

The first entry of a history is the task's message. Each further entry is an attempt, or says that
an operator has retried the task. An attempt's end replaces its beginning.
"""

import json
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime
from typing import Any, Self

from django.conf import settings
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.utils.module_loading import import_string

from multipaxos.recipes.queueing.layout import RETRIED

LAST_TOKEN = 2**63
"""Higher than the token of any claim."""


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
    priority: int | None = None
    unique: str | None = None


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


def cancellation(reason: str) -> Attempt:
    """Return the last entry of a task that will not run. Django has no status for that."""
    return Attempt(
        token=LAST_TOKEN,
        status="FAILED",
        ended_at=time.time(),
        error_class="concurrent.futures.CancelledError",
        traceback=f"CancelledError: {reason}\n",
    )


@dataclass
class History:
    """What has happened to the task of *message*."""

    message: Message
    attempts: dict[int, Attempt] = field(default_factory=dict)
    status: str = "READY"
    last_attempt: Attempt | None = None
    """The attempt that decides the status."""

    @classmethod
    def parse(cls, entries: Sequence[str]) -> Self:
        """Return the history that is stored as *entries*."""
        history = cls(Message.parse(entries[0]))
        for entry in entries[1:]:
            if entry == RETRIED:
                history.status = "READY"
            else:
                history.add(Attempt.parse(entry))
        return history

    def add(self, attempt: Attempt) -> None:
        """Record the beginning or the end of *attempt*."""
        known = self.attempts.get(attempt.token)
        if known is not None and known.ended_at is not None:
            return
        self.attempts[attempt.token] = attempt
        # The first success ends a task. Otherwise, a worker that has lost its claim may still
        # write, but it no longer decides the status.
        is_decisive = attempt.status == "SUCCESSFUL" or attempt.token == max(self.attempts)
        if is_decisive and self.status != "SUCCESSFUL":
            self.status = attempt.status
            self.last_attempt = attempt

    def result(self, task: Task, result_id: str) -> TaskResult:
        """Return Django's view of this history."""
        attempts = [attempt for _, attempt in sorted(self.attempts.items())]
        start_times = [attempt.started_at for attempt in attempts if attempt.started_at]
        ending = self.last_attempt if self.status in {"SUCCESSFUL", "FAILED"} else None
        result = TaskResult(
            task=task,
            id=result_id,
            status=TaskResultStatus(self.status),
            enqueued_at=to_datetime(self.message.enqueued_at),
            started_at=to_datetime(start_times[0] if start_times else None),
            last_attempted_at=to_datetime(start_times[-1] if start_times else None),
            finished_at=to_datetime(ending.ended_at if ending else None),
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
        if ending and self.status == "SUCCESSFUL":
            # Django's own backends also set it like this.
            object.__setattr__(result, "_return_value", ending.return_value)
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
