"""
How a Celery worker takes tasks from the broker.

kombu pops a task, and then records that it has the task. A death in between loses the task. This
channel instead moves the task into a list of its :class:`.task_holder.Holder`.
kombu's own records remain for other consumers, and kombu still returns those that time out.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from queue import Empty
from secrets import token_hex
from typing import Any, NoReturn

from celery.exceptions import TaskRevokedError
from kombu.transport import redis, virtual
from kombu.utils.json import loads
from redis import ConnectionError as RedisConnectionError
from redis import Redis, RedisError

from multipaxos.django.celery.task_holder import SILENCE_SECONDS, HeldTask, Holder
from multipaxos.system.fork_safe_log import log

POLL_SECONDS = 0.2
"""BLMOVE waits at only one list, so an idle worker looks at its other lists at this interval."""
RETRY_SECONDS = 0.5
ATTEMPT_PROPERTY = "multipaxos_attempt"
"""A property of a delivered message: the key of the task's attempts, and this attempt's name."""


class _QoS(redis.QoS):
    """Leaves the records of a worker's tasks to the channel's holder, if there is one."""

    def append(self, message: Any, delivery_tag: str) -> None:
        base = virtual.QoS if self.channel.holds(delivery_tag) else redis.QoS
        base.append(self, message, delivery_tag)

    def ack(self, delivery_tag: str) -> None:
        self.reject(delivery_tag)

    def reject(self, delivery_tag: str, requeue: bool = False) -> None:  # noqa: FBT001, FBT002
        if self.channel.holds(delivery_tag):
            self.channel.settle(delivery_tag, requeue=requeue)
            virtual.QoS.ack(self, delivery_tag)
        elif not self.channel.closed:  # Closing has returned the task to its queue.
            super().reject(delivery_tag, requeue)

    def restore_unacked(self, client: Any = None) -> None:
        if self.channel.holder:
            self._delivered.clear()
        else:
            super().restore_unacked(client)


class Channel(redis.Channel):
    """The part of our transport's channel that only workers use."""

    QoS = _QoS
    holder: Holder | None = None
    _move: tuple[str, str] | None = None
    """The queue and the holder's list of the BLMOVE whose reply is due."""
    _last_source: str | None = None
    """The queue of the latest task."""
    _was_empty = True
    """Whether the latest BLMOVE found no task."""

    def hold_tasks(self, worker: Any) -> None:
        """Become the channel from which Celery's *worker* takes its tasks."""
        seconds = self.connection.client.transport_options.get("visibility_timeout")
        # Otherwise kombu mistakes our BLMOVE for an overdue BRPOP, and drops the connection.
        self._brpop_sent_at = None
        self._worker = worker
        self._plain_client = self._connect()
        self.holder = Holder(self._connect, self.global_keyprefix, seconds or SILENCE_SECONDS)
        self.holder.start()

    def holds(self, tag: str) -> bool:
        """Return whether the holder has the task with this delivery *tag*."""
        return self.holder is not None and tag in self.holder.tasks

    def settle(self, tag: str, *, requeue: bool) -> None:
        """Delete or requeue a task. Only a cold shutdown gives up, for the task would run again."""
        assert self.holder
        step = self.holder.requeue if requeue else self.holder.delete
        _retry(lambda: step(tag), until=lambda: self._worker.state.should_terminate is not None)

    def close(self) -> None:
        """Close, and return the tasks that the worker drops when it stops or connects anew."""
        holder = self.holder
        if holder is None or not holder.is_taking:
            super().close()
            return
        self._in_poll = None  # kombu would wait for the reply, and deliver its task.
        try:
            super().close()
        finally:
            kept = {tag: task for tag, task in holder.tasks.items() if self._will_settle(task)}
            for tag, task in holder.tasks.items():
                if task.request and tag not in kept:
                    # Under gevent, the timer of a delayed task also fires while we wait below.
                    task.request.execute_using_pool = _refuse_to_start
            _retry(lambda: holder.keep_only(kept), until=self._is_stopping)
            holder.is_taking = False

    def _will_settle(self, task: HeldTask) -> bool:
        """Return whether the worker is going to acknowledge *task*, although the channel closes."""
        worker, request = self._worker, task.request
        if request is None:
            return False
        if request.acknowledged:
            return True
        cancels = worker.app.conf.worker_cancel_long_running_tasks_on_connection_loss
        if self._is_stopping() or (cancels and request in worker.state.active_requests):
            return False
        # Only the pool of processes drops the tasks that are waiting in it.
        waits_in_pool = request in worker.state.reserved_requests and not worker.pool.uses_semaphore
        return bool(request.time_start or waits_in_pool)

    def _is_stopping(self) -> bool:
        state = self._worker.state
        has_signal = state.should_stop is not None or state.should_terminate is not None
        return has_signal or self._worker.blueprint.human_state() != "running"

    def _connect(self) -> Any:
        # kombu's client adds the prefix to the keys of only some commands.
        return Redis(connection_pool=self._get_pool())

    def _brpop_start(self, *arguments: Any, **keywords: Any) -> None:
        if self.holder is None:
            super()._brpop_start(*arguments, **keywords)
            return
        if self._move:  # Only closing the channel finds a task that was moved unseen.
            raise RedisConnectionError("the connection broke while a task was being fetched")
        if source := self._choose_source():
            held_key = self.holder.prepare_list(source)
            self._move = source, held_key
            self._in_poll = self.client.connection
            self._in_poll.send_command("BLMOVE", source, held_key, "RIGHT", "LEFT", POLL_SECONDS)

    def _choose_source(self) -> str | None:
        """Return the list from which BRPOP would pop; if all are empty, the likeliest list."""
        queues = self._queue_cycle.consume(len(self.active_queues))
        sources: list[str] = [
            self.global_keyprefix + self._q_for_pri(queue, step)
            for step in self.priority_steps
            for queue in queues
        ]
        if not sources:
            return None
        if self._last_source == sources[0] and not self._was_empty:
            return sources[0]
        likeliest = self._last_source if self._last_source in sources else sources[0]
        if self._was_empty and not self._plain_client.exists(*sources):  # The cheapest question.
            return likeliest
        pipeline = self._plain_client.pipeline(transaction=False)
        for source in sources:
            pipeline.llen(source)
        for source, length in zip(sources, pipeline.execute(), strict=True):
            if length:
                return source
        return likeliest

    def _brpop_read(self, **options: Any) -> Any:
        if self._move is None:
            return super()._brpop_read(**options)
        source, held_key = self._move
        try:
            message = self.client.parse_response(self.client.connection, "BLMOVE")
        finally:
            self._in_poll = None
        self._move = None
        self._was_empty = message is None
        if message is None:
            raise Empty
        self._last_source = source
        queue = source.removeprefix(self.global_keyprefix).rsplit(self.sep, 1)[0]
        self._queue_cycle.rotate(queue)
        self._deliver_held(HeldTask(held_key, message), queue)
        return True

    def _deliver_held(self, task: HeldTask, queue: str) -> None:
        assert self.holder
        try:
            payload = loads(task.message)
            tag = self.Message(payload, channel=self).delivery_tag
        except (ValueError, LookupError, TypeError):
            log.error("dropping a message in the queue %r that kombu cannot read", queue)
            self._plain_client.lrem(task.held_key, 1, task.message)
            return
        self.holder.tasks[tag] = task
        payload["properties"][ATTEMPT_PROPERTY] = self.holder.attempts_key(tag), token_hex(8)
        self.connection._deliver(payload, queue)  # noqa: SLF001 - as kombu's channel does


def _refuse_to_start(*_: Any, **__: Any) -> NoReturn:
    raise TaskRevokedError  # Celery skips such a task, and records nothing.


def _retry(step: Callable[[], None], until: Callable[[], bool]) -> None:
    while True:
        with suppress(RedisError):
            step()
            return
        if until():
            return
        time.sleep(RETRY_SECONDS)
