"""Celery's Redis transport, pointed at this replica's proxy."""

from typing import Any
from urllib.parse import urlsplit

from kombu.transport import redis

from multipaxos.django import options
from multipaxos.django.stores import store
from multipaxos.joining.api import start_proxy, supervisor_of


class Transport(redis.Transport):
    """For ``CELERY_BROKER_TRANSPORT``. It joins the cluster, and claims the broker's database."""

    def __init__(self, client: Any, **keywords: Any) -> None:
        super().__init__(client, **keywords)
        self._point_at_proxy()  # Celery shows the address before it connects.

    def establish_connection(self) -> Any:
        # A worker of a parallel test run may have inherited this object from another cluster.
        self._point_at_proxy()
        return super().establish_connection()

    def _point_at_proxy(self) -> None:
        supervisor = supervisor_of(store)
        database = options.databases()["broker"]
        url = urlsplit(start_proxy(supervisor, database, cache_mib=None))
        self.client.hostname = url.hostname
        self.client.port = url.port
        self.client.userid = None
        self.client.password = url.password
        self.client.virtual_host = str(database)
        self.client.ssl = False
