"""A channel layer for Django Channels, in the broker's database."""

from typing import Any

from channels_redis.core import RedisChannelLayer
from redis.asyncio import ConnectionPool

from multipaxos.django import options
from multipaxos.django.stores import broker_url


class ChannelLayer(RedisChannelLayer):
    """For ``CHANNEL_LAYERS``. It joins the cluster when it first sends or receives."""

    def __init__(self, **config: Any) -> None:
        options.check_no_channel_hosts(config)
        super().__init__(**config)

    def create_pool(self, index: int) -> ConnectionPool:  # noqa: ARG002 - there is one host
        # The proxy ends every wait. A client that gave up earlier could lose a popped message.
        return ConnectionPool.from_url(broker_url(), socket_timeout=None)
