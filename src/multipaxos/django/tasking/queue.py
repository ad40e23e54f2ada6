"""The queue whose items are Django's tasks, its workers, and the expiry of failed tasks."""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import cache, partial
from inspect import iscoroutinefunction
from typing import Any

from django.tasks import Task, TaskResult
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished
from django.utils.json import normalize_json
from typing_extensions import override

from multipaxos.client import ClientError
from multipaxos.client.transport.backend import run_blocking
from multipaxos.django import options, workers
from multipaxos.django.stores import store
from multipaxos.django.tasking.history import History, Message, cancellation, import_task
from multipaxos.django.tasking.run import TaskRun, has_own_receivers, load_task, send_signal
from multipaxos.django.tasking.sql_commit import after_sql_commit
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.attempt import current_attempt
from multipaxos.recipes import Item, Queue, Schedule
from multipaxos.recipes.queueing.inspection import QueueInspector
from multipaxos.recipes.queueing.layout import News
from multipaxos.recipes.queueing.lookup import find_by_unique
from multipaxos.recipes.queueing.options import SECONDS_MAX, PutOptions
from multipaxos.recipes.queueing.outcomes import CannotStartError, Outcome
from multipaxos.recipes.queueing.putting import NewItem
from multipaxos.recipes.queueing.records import Entry, Record
from multipaxos.recipes.queueing.running import Job
from multipaxos.recipes.queueing.settling import Claim
from multipaxos.recipes.queueing.worker import QueueWorker

FAILED_TASK_SECONDS = 30 * 24 * 3600
EXPIRY_INTERVAL_SECONDS = 3600
ID_CHARACTERS_MAX = 64
CANCELLATION_SECONDS = 1
"""An async task cancels itself at the time limit. After this much more, it is left behind."""


class TaskQueue(Queue):
    """One of the QUEUES of an entry of TASKS. The value of a worker's item is a ``TaskRun``."""

    _number_limit = 2**63
    """A number also names a result, so it must differ from those of a whole day's tasks."""

    def __init__(self, queue_options: options.TaskQueueOptions) -> None:
        super().__init__(
            store,
            key=queue_options.key,
            attempts=queue_options.attempts,
            time_limit_seconds=queue_options.time_limit_seconds,
        )
        self._options = queue_options

    # -- enqueuing ---------------------------------------------------------------------------------

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Add *task* now, or with the caller's atomic function or SQL transaction."""
        message = _new_message(task, args, kwargs)
        item = self._new_task_item(message)
        result = History(message).result(task, str(item.number))
        signal = partial(send_signal, task_enqueued, result)
        number = item.number
        if attempt := current_attempt(store):
            (number,) = self._add_in_attempt([item])
            if number == item.number:
                attempt.after_commit.append(signal)
        else:
            # Raising before the commit lets an SQL transaction roll back.
            store.outage.raise_if_out()
            if not after_sql_commit(partial(self._add_after_commit, item, message, signal)):
                number = self._add_and_signal(item, signal)
                if number != item.number and (absorbing := self.find_result(str(number))):
                    return absorbing
        return result if number == item.number else replace(result, id=str(number))

    def _new_task_item(self, message: Message) -> NewItem:
        seconds = min((message.run_after or 0) - message.enqueued_at, SECONDS_MAX - 1)
        put_options = PutOptions(
            delay_seconds=seconds + 0.001,  # The queue's clock drops the rest of a millisecond.
            priority=message.priority or 0,
            unique=message.unique,
        )
        text = message.serialized
        number, addition = self._new_item(text, message.task, put_options)
        # The queue's commands stay last, where a full store looks for them.
        commands = ("RPUSH", self.layout.history(number), text), *addition.commands
        return NewItem(number, addition._replace(commands=commands))

    def _add_and_signal(self, item: NewItem, signal: Callable[[], None]) -> int:
        (number,) = run_blocking(self._send([item]))
        if number == item.number:
            signal()
        return number

    def _add_after_commit(
        self, item: NewItem, message: Message, signal: Callable[[], None]
    ) -> None:
        number = self._add_and_signal(item, signal)
        if number != item.number:  # The caller has a result with the other id already.
            key = self.layout.history(item.number)
            ending = cancellation(f"the waiting task {number} has the same unique text")
            with suppress(ClientError):
                store.transaction(
                    {},
                    ("RPUSH", key, message.serialized, ending.serialized),
                    ("EXPIRE", key, self._options.result_seconds),
                )

    # -- finding -----------------------------------------------------------------------------------

    def find_result(self, result_id: str) -> TaskResult | None:
        """Return the result with this id, if it is in this queue and has not expired."""
        if not is_result_id(result_id):
            return None
        store.outage.raise_if_out()
        if not (entries := store.call("LRANGE", self.layout.history(result_id), 0, -1)):
            return None
        history = History.parse(entries)
        try:
            task = load_task(history.message, self._options)
        except ImportError as error:
            raise TaskResultDoesNotExist(f"the task of {result_id} is unknown: {error}") from None
        return history.result(task, result_id)

    def cancel_unique(self, task_path: str, unique: str) -> bool:
        """Cancel the newest call of a task that has the text *unique*."""
        with self._new_call() as call:
            number = run_blocking(find_by_unique(self.layout, [task_path], unique, call))
        return number is not None and self.cancel(number)

    @override
    def _cancellation_commands(self, number: int) -> Sequence[Command]:
        key = self.layout.history(number)
        return (
            ("RPUSHX", key, cancellation("the task was cancelled").serialized),
            ("EXPIRE", key, str(self._options.result_seconds)),
            self.layout.announce(News.NOTHING, str(number)),
        )

    # -- running -----------------------------------------------------------------------------------

    def run_due(self) -> list[TaskResult]:
        """Run the due tasks in this thread, and return their results."""
        runs: list[TaskRun] = []
        interrupts: list[KeyboardInterrupt] = []

        def run_and_keep(item: Item) -> None:
            runs.append(item.value)
            try:
                _run_task(item)
            except KeyboardInterrupt as interrupt:  # The worker takes it for the task's own error.
                interrupts.append(interrupt)
                raise

        worker = QueueWorker(run_and_keep, self, queue=self, concurrency=1)
        while run_blocking(worker.run_next_job()):
            if interrupts:
                raise interrupts[0]
        return [run.result for run in runs if run.result]

    @override
    def make_item(self, claim: Claim, entry: Entry, text: str, *, is_for_job: bool) -> Item:
        item = super().make_item(claim, entry, text, is_for_job=is_for_job)
        history_key = self.layout.history(item.number)
        run = TaskRun(item, self._options, history_key=history_key, worker_id=self.runner.name)
        return replace(item, _value=run)

    @override
    def job_for(self, item: Item, record: Record, plain_job: Job) -> Job:
        try:
            task = item.value.begin(record)
        except BaseException as error:  # Importing a module may raise anything.
            raise CannotStartError from error
        if not iscoroutinefunction(task.func):
            return plain_job
        seconds = plain_job.limits.time_limit_seconds + CANCELLATION_SECONDS
        return plain_job._replace(limits=replace(plain_job.limits, time_limit_seconds=seconds))

    @override
    def running_commands(self, item: Item) -> Sequence[Command]:
        run: TaskRun = item.value
        return run.running_commands

    @override
    def closing_commands(self, item: Item, outcome: Outcome) -> Sequence[Command]:
        run: TaskRun = item.value
        commands = run.end(outcome)
        is_in_worker = self._worker and threading.current_thread() in self._worker.threads_or_tasks
        if is_in_worker and has_own_receivers(task_finished):
            workers.close_sql_connections()  # A receiver may have opened one.
        return commands


def is_result_id(text: str) -> bool:
    """Return whether *text* has the form of a result's id."""
    return text.isascii() and text.isdecimal() and len(text) <= ID_CHARACTERS_MAX


def _new_message(task: Task, args: Any, kwargs: Any) -> Message:
    try:
        import_task(task.module_path)
    except ImportError as error:
        raise InvalidTask(f"No worker could import this task: {error}.") from None
    return Message(
        task=task.module_path,
        args=normalize_json(args),
        kwargs=normalize_json(kwargs),
        enqueued_at=time.time(),
        run_after=None if task.run_after is None else task.run_after.timestamp(),
        priority=int(task.priority) or None,
        unique=getattr(task, "unique", None),
    )


def _run_task(item: Item) -> None:
    item.value.call()


@cache
def task_queue(queue_options: options.TaskQueueOptions) -> TaskQueue:
    """Return this process's queue with these options. Django makes a backend for each thread."""
    return TaskQueue(queue_options)


def start_workers(queues: Sequence[options.TaskQueueOptions]) -> None:
    """Run the tasks of *queues*, and delete old failed tasks, until this process exits."""
    for queue in queues:
        workers.start(task_queue(queue), _run_task, concurrency=queue.concurrency)
    workers.start(_expiry_schedule(), _delete_old_failed_tasks)


@cache
def _expiry_schedule() -> Schedule:
    return Schedule(store, key="django-tasks-expiry", every_seconds=EXPIRY_INTERVAL_SECONDS)


def _delete_old_failed_tasks(due: datetime, _token: int) -> None:
    for queue in options.task_queues():
        inspector = QueueInspector(store, queue.key)
        seconds = max(FAILED_TASK_SECONDS, queue.result_seconds)
        inspector.delete(inspector.failed_numbers(before=due.timestamp() - seconds))
