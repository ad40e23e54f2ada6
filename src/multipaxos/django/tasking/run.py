"""One attempt at a task: it calls the function, sends the signals and extends the history."""

import asyncio
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from inspect import iscoroutinefunction
from typing import Any

from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.tasks import Task, TaskContext, TaskResult
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json

from multipaxos.client import ClientError
from multipaxos.django.options import TaskQueueOptions
from multipaxos.django.stores import store
from multipaxos.django.tasking.history import Attempt, History, Message, import_task, to_datetime
from multipaxos.django.tasking.task import UniqueTask
from multipaxos.machines.state_machine import Command
from multipaxos.recipes import Item, Retry
from multipaxos.recipes.queueing.outcomes import Outcome, Verdict, format_traceback
from multipaxos.recipes.queueing.records import Record
from multipaxos.system.threads import are_threads_greenlets

RESULT_BYTES_MAX = 2**20
"""The results of many tasks share a write, which must also fit into a full store's reserve."""
UNRECORDED_ATTEMPT = Attempt(token=0, worker_id="unknown")
"""Stands for a first attempt whose worker has died before it recorded the beginning."""
STATUSES = {Verdict.DONE: "SUCCESSFUL", Verdict.FAILED: "FAILED"}


class TaskRun:
    """The attempt of the worker *worker_id* at *item*, whose history has the key *history_key*."""

    def __init__(
        self, item: Item, queue: TaskQueueOptions, *, history_key: str, worker_id: str
    ) -> None:
        self.result: TaskResult | None = None
        self.running_commands: Sequence[Command] = ()
        """These record the beginning, unless that has been done."""
        self._text = item.text
        self._result_id = str(item.number)
        self._queue = queue
        self._key = history_key
        self._attempt = Attempt(token=item.token, worker_id=worker_id, started_at=time.time())
        self._history: History | None = None
        """None until the attempt has begun."""
        self._return_value: Any = None

    def begin(self, record: Record) -> Task:
        """Load the task, and note that the attempt begins. Raises whatever keeps it from that."""
        message = Message.parse(self._text)
        task = load_task(message, self._queue)
        if iscoroutinefunction(task.func) and are_threads_greenlets():
            # Django would take all greenlets for async code, and refuse their SQL queries.
            raise ImproperlyConfigured(
                "an async task cannot run under gevent: set MULTIPAXOS_WEB_SCHEDULES = False, and "
                "run 'python manage.py runschedules'"
            )
        # A short first attempt saves the write, unless somebody may read its result meanwhile.
        if record.was_claimed or task.takes_context or has_own_receivers(task_started):
            history = self._record_beginning(message, record)
        else:
            history = History(message)
            self.running_commands = [self._append(self._attempt)]
        history.add(self._attempt)
        self._history = history
        self.result = history.result(task, self._result_id)
        return task

    def call(self) -> None:
        """Call the task's function. Raises what it raises."""
        result = self.result
        assert result is not None, "the attempt has begun"
        task = result.task
        send_signal(task_started, result)
        context = [TaskContext(task_result=result)] if task.takes_context else []
        arguments = *context, *result.args
        if iscoroutinefunction(task.func):
            value = async_to_sync(self._await_in_time)(task, arguments, result.kwargs)
        else:
            value = task.call(*arguments, **result.kwargs)
        value = normalize_json(value)
        if value is not None and len(json.dumps(value)) > RESULT_BYTES_MAX:
            raise ValueError("the task has returned over 1 MiB of JSON")
        self._return_value = value

    async def _await_in_time(self, task: Task, arguments: Any, keywords: Any) -> Any:
        async with asyncio.timeout(self._queue.time_limit_seconds):
            return await task.acall(*arguments, **keywords)

    def end(self, outcome: Outcome) -> list[Command]:
        """Send the signal of a last attempt. Return the commands that record the *outcome*."""
        status = STATUSES.get(outcome.verdict, "READY")
        ending = replace(self._attempt, status=status, ended_at=time.time())
        error = outcome.error
        if status == "SUCCESSFUL":
            ending.return_value = self._return_value
        elif error is not None and (not isinstance(error, Retry) or error.uses_attempt):
            ending.error_class = f"{type(error).__module__}.{type(error).__qualname__}"
            ending.traceback = format_traceback(error)
        if self._history is None:
            if status == "READY":
                return []
            ending.worker_id = ending.started_at = None
            self._load_result()
        commands = [self._append(ending)]
        if self._history is not None and self.result is not None:
            self._history.add(ending)
            self.result = self._history.result(self.result.task, self._result_id)
            if status != "READY":
                if has_own_receivers(task_finished) and self._try_to_append(ending):
                    commands = []
                _send_finished(self.result, error)
        if status == "SUCCESSFUL":
            commands.append(("EXPIRE", self._key, str(self._queue.result_seconds)))
        return commands

    def _load_result(self) -> None:
        """Read the result of a task that fails without being started again, if that can be done."""
        with suppress(Exception):  # Importing the task may raise anything.
            history = History.parse(store.call("LRANGE", self._key, 0, -1))
            self.result = history.result(load_task(history.message, self._queue), self._result_id)
            self._history = history

    def _record_beginning(self, message: Message, record: Record) -> History:
        """Return the history before this attempt. Raises ClientError if it cannot be read."""
        entries = store.call("LRANGE", self._key, 0, -1)
        history = History.parse(entries) if entries else History(message)
        if record.deaths and not history.attempts:
            history.add(UNRECORDED_ATTEMPT)
            self._try_to_append(UNRECORDED_ATTEMPT)
        self._try_to_append(self._attempt)
        return history

    def _append(self, attempt: Attempt) -> Command:
        return "RPUSHX", self._key, attempt.serialized

    def _try_to_append(self, attempt: Attempt) -> bool:
        """Return False if the write has failed. A full store must not keep a task from running."""
        try:
            store.call(*self._append(attempt))
        except ClientError:
            return False
        return True


def _send_finished(result: TaskResult, error: BaseException | None) -> None:
    """Send the signal as Django's receiver expects it: while *error* is being handled."""
    if error is None:
        send_signal(task_finished, result)
        return
    try:
        raise error  # noqa: TRY301 - see above
    except BaseException:  # noqa: BLE001 - it is the task's own
        send_signal(task_finished, result)


def has_own_receivers(signal: Any) -> bool:
    """Return whether the project listens. Its receiver may read the result, or tell others to."""
    return len(signal.receivers) > 1  # Django's own receiver only logs.


def load_task(message: Message, queue: TaskQueueOptions) -> Task:
    """Return the task of *message* as it was enqueued. Raises like ``import_task``."""
    task = import_task(message.task)
    options = {
        "backend": queue.alias,
        "queue_name": queue.name,
        "run_after": to_datetime(message.run_after),
        "priority": message.priority or 0,
    }
    if isinstance(task, UniqueTask):
        options["unique"] = message.unique
    if all(getattr(task, name) == value for name, value in options.items()):
        return task
    return task.using(**options)


def send_signal(signal: Any, result: TaskResult) -> None:
    """Send *signal*. A receiver's exception is logged, and does not affect the task."""
    signal.send_robust(type(result.task.get_backend()), task_result=result)
