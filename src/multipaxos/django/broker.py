"""Celery's Redis transport, pointed at this replica's proxy."""

from typing import Any

import redis
from kombu.transport.redis import Transport as RedisTransport

from multipaxos.django import options
from multipaxos.django.atomic_guard import refuse_in_atomic
from multipaxos.django.celery import delivery, worker  # noqa: F401 - it prepares workers
from multipaxos.django.celery_connection import Connection, waits_in_tasks
from multipaxos.django.stores import broker_url


class _Channel(delivery.Channel):
    connection_class = Connection
    queue_declare = waits_in_tasks(delivery.Channel.queue_declare)
    queue_bind = waits_in_tasks(delivery.Channel.queue_bind)

    def basic_publish(self, message: dict[str, Any], *arguments: Any, **keywords: Any) -> Any:
        refuse_in_atomic("the sending of this task")
        if self.connection is None:  # kombu has connected anew while it declared the queue.
            raise redis.ConnectionError("the channel has been closed")
        publish = super().basic_publish
        # Each attempt needs a copy, because kombu encodes the body in place.
        return waits_in_tasks(lambda: publish(dict(message), *arguments, **keywords))()


class Transport(RedisTransport):
    """
    For ``CELERY_BROKER_TRANSPORT``. It joins the cluster when it first connects.

    Celery also creates it for tasks that run eagerly, which need no cluster.
    """

    Channel = _Channel
    connection_errors = (*RedisTransport.connection_errors, redis.ResponseError)
    """After one of these errors, such as that of a full store, a worker connects again."""
    can_parse_url = True
    """Makes Celery show :meth:`as_uri`, and not a default address."""

    def __init__(self, client: Any, **keywords: Any) -> None:
        super().__init__(client, **keywords)
        client.hostname = "127.0.0.1"  # Without a host, Celery warns before it connects.

    def as_uri(self, _uri: str, include_password: bool = False, *_: object) -> str:  # noqa: FBT001, FBT002
        # A caller that wants the password, as Flower does, is going to connect by itself.
        return broker_url() if include_password else "multipaxos"

    def establish_connection(self) -> Any:
        # kombu names the channels of its broadcasts, such as revocations, after this database.
        self.client.virtual_host = str(options.databases()["broker"])
        # The user and the TLS of an earlier Redis do not apply to the proxy.
        self.client.userid = None
        self.client.ssl = False
        return super().establish_connection()
