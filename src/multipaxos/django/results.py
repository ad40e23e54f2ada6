"""Celery's Redis backend for results, in the broker's database."""

from typing import Any

from celery.backends.redis import RedisBackend
from redis import Connection, ResponseError
from redis.connection import parse_url

from multipaxos.django.stores import broker_url


class _ProxyConnection(Connection):
    """A pool makes its connections only for commands, and anew after a fork."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options | parse_url(broker_url()))  # type: ignore[no-untyped-call]


class Backend(RedisBackend):
    """For ``CELERY_RESULT_BACKEND``. It joins the cluster when it first reads or stores."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        # The settings of an earlier Redis, such as its user or TLS, do not apply to the proxy.
        self.connparams: dict[str, Any] = {
            "connection_class": _ProxyConnection,
            "max_connections": self.max_connections,
            "socket_timeout": None,  # The proxy ends every wait.
        }
        # In a long outage, the proxy answers with errors, after which Celery must try again.
        self.connection_errors: tuple[type, ...] = (*self.connection_errors, ResponseError)

    def as_uri(self, include_password: bool = False) -> str:  # noqa: ARG002, FBT001, FBT002
        return "multipaxos"
