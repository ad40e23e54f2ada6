"""
The connection of Celery's broker and results to the replica's proxy, and what it does in an outage.

To a worker, an outage looks like a dead Redis, which Celery survives. A task's own sends wait for
the cluster, because Celery drops a task whose retry cannot be sent. Any other process fails as
sessions do, so that a ``delay()`` does not occupy a web worker.

Stored results name :class:`OutageError` by this module's path, so it cannot move into ``celery``.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any, ParamSpec, TypeVar

import redis
from celery import current_app
from kombu.exceptions import OperationalError
from redis.connection import parse_url
from redis.exceptions import ClusterDownError

from multipaxos.client import ClientError, NotReachableError
from multipaxos.django.stores import broker_url, cluster

P = ParamSpec("P")
R = TypeVar("R")

SILENCE_SECONDS = 1.0
"""If the proxy takes this long to reply, the process begins to ask whether the cluster is out."""
RETRY_SECONDS = 1.0
OUTAGE_CODES = ("CLUSTERDOWN", "UNKNOWN")
"""The codes of the proxy's errors in an outage, unless redis-py has a class for them."""


class OutageError(ClientError, OperationalError):
    """The cluster is out. An earlier attempt or command of the same call may have been done."""


class Connection(redis.Connection):
    """A pool makes its connections only for commands, and anew after a fork."""

    def __init__(self, **options: Any) -> None:
        # The proxy ends every wait. A client that gave up earlier could lose a popped task.
        options |= parse_url(broker_url()) | {"socket_timeout": None}
        super().__init__(**options)

    def send_packed_command(self, *arguments: Any, **options: Any) -> None:
        with self._closed_on_error():
            fail_if_out()
        super().send_packed_command(*arguments, **options)

    def read_response(self, *arguments: Any, **options: Any) -> Any:
        if not is_worker():
            with self._closed_on_error():
                self._await_reply()
        try:
            return super().read_response(*arguments, **options)
        except redis.ResponseError as error:
            code, _, _ = str(error).partition(" ")
            if not (isinstance(error, ClusterDownError) or code in OUTAGE_CODES):
                raise
        self.disconnect()
        # The proxy's "not done" is left out, because an earlier attempt may have been done.
        raise redis.ConnectionError("the cluster has not answered")

    def _await_reply(self) -> None:
        """Wait for as long as the cluster answers other calls, or this replica's server starts."""
        while not self.can_read(timeout=SILENCE_SECONDS):
            cluster.open()
            cluster.outage.record_timeout(SILENCE_SECONDS, "the proxy has no reply")
            fail_if_out()

    @contextmanager
    def _closed_on_error(self) -> Iterator[None]:
        """Otherwise the next command could find a half-done login, or another command's reply."""
        try:
            yield
        except BaseException:
            self.disconnect()
            raise


def fail_if_out() -> None:
    """Raise OutageError during an outage, except in a worker."""
    try:
        cluster.outage.raise_if_out()
    except NotReachableError as error:
        if not is_worker():
            raise OutageError(str(error)) from None


def is_worker() -> bool:
    """Return whether this process belongs to a Celery worker, or to beat."""
    return bool(current_app.loader.worker_initialized)


def waits_in_tasks(method: Callable[P, R]) -> Callable[P, R]:
    """Repeat *method* until the cluster is back, if a worker's task has called it."""

    @wraps(method)
    def repeat(*arguments: P.args, **options: P.kwargs) -> R:
        while True:
            try:
                return method(*arguments, **options)
            except redis.ConnectionError:
                if not (is_worker() and current_app.current_worker_task):
                    raise
            time.sleep(RETRY_SECONDS)

    return repeat
