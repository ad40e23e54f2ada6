"""
Celery's Redis transport, pointed at this replica's proxy.

In a long outage, the proxy answers with errors, where a Redis would have closed the connection.
Celery's own transport ends the worker at such a reply.
"""

from typing import Any
from urllib.parse import urlsplit

from kombu.transport import redis
from redis.exceptions import ResponseError

from multipaxos.django import delivery
from multipaxos.django.stores import broker_url


class Transport(redis.Transport):
    """
    For ``CELERY_BROKER_TRANSPORT``. It joins the cluster when it first connects.

    Celery also creates it for tasks that run eagerly, which need no cluster.
    """

    Channel = delivery.Channel
    connection_errors = (*redis.Transport.connection_errors, ResponseError)
    """After one of these errors, a worker connects again."""
    can_parse_url = True
    """Makes Celery show :meth:`as_uri`, and not a default address."""

    def __init__(self, client: Any, **keywords: Any) -> None:
        super().__init__(client, **keywords)
        client.hostname = "127.0.0.1"  # Without a host, Celery warns before it connects.

    def as_uri(self, *_: object) -> str:
        return "multipaxos"

    def establish_connection(self) -> Any:
        # A worker of a parallel test run may have inherited this object from another cluster.
        url = urlsplit(broker_url())
        self.client.hostname = url.hostname
        self.client.port = url.port
        self.client.userid = None
        self.client.password = url.password
        self.client.virtual_host = url.path.removeprefix("/")
        self.client.ssl = False
        return super().establish_connection()
