"""
Celery's Sentinel transport and result backend, with five gaps closed. See tools/celery/README.md.

1. Celery pops a task with BRPOP, and then records it as unacknowledged. If the worker or its
   connection dies in between, the task is gone. Here, BLMOVE keeps the task in the list ``taken``
   until that record exists, and any worker restores what is abandoned there.
2. Celery stays with a server that is cut off from the others. Here, it asks for the new master.
3. Celery 5.7 exits if a connection breaks while a fetch is in progress and an error has already
   come from elsewhere. Here, it connects again.
4. A chord never ends if the connection breaks while a finished task is counted. Here, the worker
   counts the task again.
5. If a full store refuses a result, Celery runs the task again. Here, the worker waits for room.

Copy this file beside your application, and call :func:`install`. It needs only Celery 5.7, and
overrides private methods of its kombu. It works with Redis too.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from queue import Empty
from typing import Any

from celery.app.backends import BACKEND_ALIASES
from celery.backends.redis import SentinelBackend
from kombu.transport import TRANSPORT_ALIASES, redis
from kombu.utils.json import dumps, loads
from redis import SSLConnection, exceptions
from redis.sentinel import SentinelManagedConnection

POLL_SECONDS = 0.25
"""BLMOVE blocks on only one list, so an idle worker polls its other lists at this interval."""
ABANDONED_SECONDS = 5.0
"""A task that stays in ``taken`` for this long has not reached its worker."""
FULL_SECONDS = 1.0
"""The interval between retries of a write that a full store has refused."""


@contextmanager
def _unless_full() -> Iterator[None]:
    """End the block without an error if the quota, or the server's memory, refuses a write."""
    try:
        yield
    except exceptions.ResponseError as error:
        if not (isinstance(error, exceptions.OutOfMemoryError) or "has no room" in str(error)):
            raise


def install() -> None:
    """
    Handle all ``sentinel://`` URLs with this file's classes. Call it before Celery connects.

    The setting ``broker_transport`` would not do: kombu forgets it when it tries the next URL.
    """
    TRANSPORT_ALIASES["sentinel"] = f"{__name__}:Transport"
    BACKEND_ALIASES["sentinel"] = f"{__name__}:Backend"


class Connection(SentinelManagedConnection):
    """Leaves a server that is cut off from the others, so that Celery retries at the new master."""

    def read_response(self, *arguments: Any, **options: Any) -> Any:
        """Return the next reply; raise ConnectionError if the server has lost its quorum."""
        try:
            return super().read_response(*arguments, **options)
        except exceptions.ResponseError as error:
            is_down = isinstance(error, exceptions.ClusterDownError)
            if is_down or str(error).startswith(("UNKNOWN", "NOREPLICAS")):
                self.disconnect()
                raise exceptions.ConnectionError(str(error)) from error
            raise


class SecureConnection(Connection, SSLConnection):
    """A :class:`Connection` over TLS."""


class Backend(SentinelBackend):
    """A result backend that retries after a failover, and while the store is full."""

    connection_class_ssl = SecureConnection

    def on_chord_part_return(self, *arguments: Any, **options: Any) -> Any:
        """Count a finished task of a chord, with retries. Celery ignores a second count."""
        # An attempt whose reply was lost may hold a claim on the chord's callback for this long.
        claim_seconds = max(5, 2 * (self.app.conf.result_chord_join_timeout or 5))
        while True:
            with _unless_full(), suppress(exceptions.ConnectionError, exceptions.TimeoutError):
                return super().on_chord_part_return(*arguments, **options)
            time.sleep(claim_seconds + 1)

    def _set(self, *arguments: Any, **options: Any) -> None:
        while True:
            with _unless_full():
                super()._set(*arguments, **options)
                return
            time.sleep(FULL_SECONDS)  # type: ignore[unreachable]

    def _get_pool(self, **options: Any) -> Any:
        return super()._get_pool(**{"connection_class": Connection, **options})


class QoS(redis.QoS):
    """Tracks unacknowledged tasks, and restores tasks that were abandoned in ``taken``."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        # When this worker first saw each task that is in ``taken``.
        self._seen_at: dict[bytes, float] = {}

    @contextmanager
    def pipe_or_acquire(self, pipe: Any = None, client: Any = None) -> Iterator[Any]:
        """Yield a transaction. After a fetch, it also removes the new task from ``taken``."""
        with super().pipe_or_acquire(pipe, client) as transaction:
            if (task := self.channel.arriving) is not None:
                self.channel.arriving = None
                # Unlike lrem(), this never adds the prefix of the keys a second time.
                transaction.pipeline_execute_command("LREM", self.channel.taken, 1, task)
            yield transaction

    def restore_visible(self, *arguments: Any, **options: Any) -> None:
        """Record abandoned tasks as long overdue, and then let kombu restore what is overdue."""
        now = time.monotonic()
        with self.channel.conn_or_acquire() as client:
            tasks = client.lrange(self.channel.taken, 0, -1)
        self._seen_at = {task: self._seen_at.get(task, now) for task in tasks}
        with _unless_full():  # An error would restart the worker, and repeat its tasks.
            for task, seen_at in self._seen_at.items():
                if now - seen_at > ABANDONED_SECONDS:
                    self._record_as_overdue(task)
            super().restore_visible(*arguments, **options)

    def _record_as_overdue(self, task: bytes) -> None:
        message = loads(task)
        tag, route = message["properties"]["delivery_tag"], message["properties"]["delivery_info"]
        record = dumps([message, route["exchange"], route["routing_key"]])
        with self.pipe_or_acquire() as transaction:
            transaction.zadd(self.unacked_index_key, {tag: 0}).hset(self.unacked_key, tag, record)
            transaction.pipeline_execute_command("LREM", self.channel.taken, 1, task)
            transaction.execute()


class Channel(redis.SentinelChannel):
    """Fetches tasks with BLMOVE."""

    QoS = QoS
    connection_class = Connection
    connection_class_ssl = SecureConnection
    # The task that was just fetched, until it is removed from ``taken``.
    arriving: bytes | None = None
    # The list of the current fetch, or of the last fetch if it returned a task.
    _source: str | None = None

    @property
    def taken(self) -> str:
        """The key of the list of tasks that are on their way to a worker."""
        return f"{self.global_keyprefix}taken"

    def close(self) -> None:
        """Close the channel, even if the fetch in progress fails."""
        if self._in_poll:
            with suppress(Empty, exceptions.RedisError):
                self._brpop_read()
        super().close()

    def _brpop_start(self, timeout: float | None = None) -> None:
        queues = self._queue_cycle.consume(len(self.active_queues))
        lists = [self._q_for_pri(queue, step) for step in self.priority_steps for queue in queues]
        if not lists:
            return
        if self._source != lists[0]:
            self._source = self._first_with_tasks(lists)
        seconds = POLL_SECONDS if len(lists) > 1 else timeout or self.brpop_timeout
        self._in_poll, self._brpop_sent_at = self.client.connection, time.monotonic()
        source = f"{self.global_keyprefix}{self._source}"
        self._in_poll.send_command("BLMOVE", source, self.taken, "RIGHT", "LEFT", seconds)

    def _first_with_tasks(self, lists: list[str]) -> str:
        with self.conn_or_acquire() as client, client.pipeline(transaction=False) as pipeline:
            for name in lists:
                pipeline.llen(name)
            lengths = pipeline.execute()
        return next((name for name, length in zip(lists, lengths, strict=True) if length), lists[0])

    def _brpop_read(self) -> bool:
        source, self._source = self._source, None
        try:
            task = self.client.parse_response(self.client.connection, "BLMOVE")
        finally:
            self._in_poll = None
        if task is None or source is None:
            raise Empty
        queue = source.rsplit(self.sep, 1)[0]
        self._queue_cycle.rotate(queue)
        self._source, self.arriving = source, task
        try:
            self.connection._deliver(loads(task), queue)  # noqa: SLF001 - as kombu's channel does
            if self.arriving is not None:  # Its consumer acknowledges nothing.
                with self.qos.pipe_or_acquire() as transaction:
                    transaction.execute()
        finally:
            self.arriving = None
        return True


class Transport(redis.SentinelTransport):
    """The Sentinel transport, with this file's :class:`Channel`."""

    Channel = Channel
