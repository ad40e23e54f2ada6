"""The queue whose items are Django's tasks, its workers, and the expiry of failed tasks."""

import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from functools import cache, partial
from typing import Any

from django.tasks import Task, TaskResult
from django.tasks.exceptions import InvalidTask
from django.tasks.signals import task_enqueued
from django.utils.json import normalize_json
from typing_extensions import override

from multipaxos.client.transport.backend import run_blocking
from multipaxos.django import options, workers
from multipaxos.django.stores import store
from multipaxos.django.tasking.history import History, Message, import_task
from multipaxos.django.tasking.run import TaskRun, load_task, send_signal
from multipaxos.django.tasking.sql_commit import after_sql_commit
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.attempt import Addition, current_attempt
from multipaxos.recipes import Queue, Schedule
from multipaxos.recipes.queueing.claiming import Claim
from multipaxos.recipes.queueing.inspection import QueueInspector
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.layout import Record
from multipaxos.recipes.queueing.worker import QueueWorker

START_ATTEMPTS = 10
"""The attempts at a task that cannot be started. A newer replica may be able to import it."""
FAILED_TASK_SECONDS = 30 * 24 * 3600
EXPIRY_INTERVAL_SECONDS = 3600
ID_CHARACTERS_MAX = 64


class TaskQueue(Queue):
    """One of the QUEUES of an entry of TASKS. The value of a worker's item is a ``TaskRun``."""

    _number_limit = 2**63
    """A number also names a result, so it must differ from those of a whole day's tasks."""

    def __init__(self, queue_options: options.TaskQueueOptions) -> None:
        # retry_seconds_after limits the attempts.
        super().__init__(store, key=queue_options.key, attempts=sys.maxsize)
        self._options = queue_options

    # -- enqueuing ---------------------------------------------------------------------------------

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Add *task* now, or with the caller's atomic function or SQL transaction."""
        message = _new_message(task, args, kwargs)
        text = message.serialized
        number = self._new_number()
        is_delayed = (message.run_after or 0) > message.enqueued_at
        # The queue's commands stay last, where a full store looks for them.
        commands = (
            ("RPUSH", self.layout.history(number), text),
            *self.layout.add(Record(number, message.due_ms, 0, 0, text), is_delayed=is_delayed),
        )
        addition = Addition(commands, self.layout.type_check(is_delayed=is_delayed))
        result = History(message).result(task, str(number))
        if attempt := current_attempt(store):
            attempt.add(addition)
            attempt.after_commit.append(partial(send_signal, task_enqueued, result))
        else:
            # Raising before the commit lets an SQL transaction roll back.
            store.outage.raise_if_out()
            after_sql_commit(partial(self._add_and_signal, addition, result))
        return result

    def _add_and_signal(self, addition: Addition, result: TaskResult) -> None:
        run_blocking(self._send_put(int(result.id), addition))
        send_signal(task_enqueued, result)

    def find_result(self, result_id: str) -> TaskResult | None:
        """Return the result with this id, if it is in this queue and has not expired."""
        if not (result_id.isdecimal() and len(result_id) <= ID_CHARACTERS_MAX):
            return None
        store.outage.raise_if_out()
        if not (entries := store.call("LRANGE", self.layout.history(result_id), 0, -1)):
            return None
        history = History.parse(entries)
        return history.result(load_task(history.message, self._options), result_id)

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
    def make_item(self, record: Record, claim: Claim) -> Item:
        item = super().make_item(record, claim)
        history_key = self.layout.history(item.number)
        run = TaskRun(
            record,
            self._options,
            token=item.token,
            history_key=history_key,
            worker_id=self.runner.name,
        )
        return replace(item, _value=run)

    @override
    def retry_seconds_after(self, item: Item, error: BaseException) -> float | None:
        run: TaskRun = item.value
        is_last = run.has_ended if run.has_started else item.attempt >= START_ATTEMPTS
        return None if is_last else super().retry_seconds_after(item, error)

    @override
    def report_failure(self, item: Item, error: BaseException) -> None:
        run: TaskRun = item.value
        if not run.has_started:
            run.give_up(error)
            workers.close_sql_connections()  # A signal's receiver may have opened one.

    @override
    def closing_commands(self, item: Item) -> tuple[Command, ...]:
        return tuple(item.value.closing_commands)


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
    )


def _run_task(item: Item) -> None:
    item.value.run()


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
        inspector.delete(inspector.failed_numbers(before=due.timestamp() - FAILED_TASK_SECONDS))
