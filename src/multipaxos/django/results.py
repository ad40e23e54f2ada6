"""Celery's Redis backend for results, in the broker's database."""

import time
from contextlib import suppress
from typing import Any

from celery import states
from celery.backends.redis import RedisBackend, ResultConsumer
from kombu.exceptions import EncodeError
from redis.exceptions import OutOfMemoryError

from multipaxos.django.celery_connection import Connection, OutageError, fail_if_out, waits_in_tasks
from multipaxos.machines.collections.data_types import ELEMENT_BYTES_MAX
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.system.clock import boot_seconds

POLL_SECONDS = 2.0


class _ResultConsumer(ResultConsumer):
    """
    Waits for results, also through an outage.

    Celery relies on a subscription, which misses what is stored while its connection is broken. So
    a process that waits also reads the results from time to time.
    """

    _next_poll_at = 0.0

    def consume_from(self, task_id: str) -> None:
        with suppress(OutageError):
            super().consume_from(task_id)

    def cancel_for(self, task_id: str) -> None:
        with suppress(OutageError):
            super().cancel_for(task_id)

    def on_wait_for_pending(self, result: Any, **options: Any) -> None:
        self._next_poll_at = boot_seconds() + POLL_SECONDS
        with suppress(OutageError):
            super().on_wait_for_pending(result, **options)

    def drain_events(self, timeout: float | None = None) -> None:
        try:
            super().drain_events(timeout)
            self._poll_if_due()
        except OutageError:
            time.sleep(POLL_SECONDS if timeout is None else timeout)

    def _poll_if_due(self) -> None:
        if boot_seconds() < self._next_poll_at or not (keys := [*self.subscribed_to]):
            return
        self._next_poll_at = boot_seconds() + POLL_SECONDS
        with self.reconnect_on_error():
            for stored in filter(None, self.backend.mget(keys)):
                meta = self.backend.decode_result(stored)
                if meta["status"] in states.READY_STATES:
                    self.on_state_change(meta, None)


class Backend(RedisBackend):
    """For ``CELERY_RESULT_BACKEND``. It joins the cluster when it first reads or stores."""

    ResultConsumer = _ResultConsumer
    on_chord_part_return = waits_in_tasks(RedisBackend.on_chord_part_return)
    get = waits_in_tasks(RedisBackend.get)

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        # The settings of an earlier Redis, such as its user or TLS, do not apply to the proxy.
        self.connparams: dict[str, Any] = {
            "connection_class": Connection,
            "max_connections": self.max_connections,
        }
        # Celery then tries again for a while, in which a full store may get room.
        self.connection_errors: tuple[type, ...] = (*self.connection_errors, OutOfMemoryError)

    def as_uri(self, include_password: bool = False) -> str:  # noqa: ARG002, FBT001, FBT002
        return "multipaxos"

    def on_task_call(self, producer: Any, task_id: str) -> None:
        # Otherwise each failed delay() of an outage would leave a subscription behind.
        fail_if_out()
        super().on_task_call(producer, task_id)

    @waits_in_tasks
    def set(self, key: bytes, value: str | bytes | int, *arguments: Any, **options: Any) -> Any:
        # Celery 5.5 also stores a chord's size with this method, as an integer.
        if not isinstance(value, int):
            _check_size(value, VALUE_LIMIT_DEFAULT, "the limit")
        return super().set(key, value, *arguments, **options)

    def mark_as_done(
        self, task_id: str, result: Any, request: Any = None, *arguments: Any, **options: Any
    ) -> None:
        if request and request.chord and self._chord_zset:
            # Celery adds this element to a sorted set, but only after the task has succeeded.
            element = self.encode([1, task_id, states.SUCCESS, result])
            _check_size(element, ELEMENT_BYTES_MAX, "the limit in a chord")
        super().mark_as_done(task_id, result, request, *arguments, **options)


def _check_size(encoded: str | bytes, bytes_max: int, limit_name: str) -> None:
    """Raise the error after which Celery records the task as failed, if *encoded* is too long."""
    if len(encoded) > bytes_max:
        raise EncodeError(
            f"the result has {len(encoded):,} bytes, and {limit_name} is "
            f"{bytes_max // 2**20} MiB: store it elsewhere, and return its name"
        )
