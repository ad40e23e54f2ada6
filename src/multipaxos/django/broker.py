"""
Celery's Redis transport, pointed at this replica's proxy.

In a long outage, the proxy answers with errors, where a Redis would have closed the connection.
Celery's own transport ends the worker at such a reply.
"""

from typing import Any
from urllib.parse import urlsplit

from kombu.transport import redis
from redis.exceptions import ClusterDownError, ResponseError

from multipaxos.django import options
from multipaxos.django.stores import join_now, store
from multipaxos.joining.api import start_proxy, supervisor_of


class _QoS(redis.QoS):
    def append(self, message: Any, delivery_tag: str) -> None:
        """Record a task as taken. It has left its queue, so giving up would lose it."""
        while True:
            try:
                super().append(message, delivery_tag)
            except ResponseError as error:
                if not (isinstance(error, ClusterDownError) or "UNKNOWN" in str(error)):
                    raise
            else:
                return


class _Channel(redis.Channel):
    QoS = _QoS


class Transport(redis.Transport):
    """For ``CELERY_BROKER_TRANSPORT``. It joins the cluster, and claims the broker's database."""

    Channel = _Channel
    connection_errors = (*redis.Transport.connection_errors, ResponseError)
    """After one of these errors, a worker connects again."""

    def __init__(self, client: Any, **keywords: Any) -> None:
        super().__init__(client, **keywords)
        self._point_at_proxy()  # Celery shows the address before it connects.

    def establish_connection(self) -> Any:
        # A worker of a parallel test run may have inherited this object from another cluster.
        self._point_at_proxy()
        return super().establish_connection()

    def _point_at_proxy(self) -> None:
        join_now()
        supervisor = supervisor_of(store)
        database = options.databases()["broker"]
        url = urlsplit(start_proxy(supervisor, database, cache_mib=None))
        self.client.hostname = url.hostname
        self.client.port = url.port
        self.client.userid = None
        self.client.password = url.password
        self.client.virtual_host = str(database)
        self.client.ssl = False
