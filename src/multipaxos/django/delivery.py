"""How a Celery worker takes tasks from the broker."""

from typing import Any

from kombu.transport import redis
from redis.exceptions import ClusterDownError, ResponseError

OUTAGE_CODES = ("CLUSTERDOWN", "UNKNOWN")
"""Before release 6, redis-py raises a plain ResponseError for both."""


class _QoS(redis.QoS):
    def append(self, message: Any, delivery_tag: str) -> None:
        """Record a task as taken. It has left its queue, so giving up would lose it."""
        while True:
            try:
                super().append(message, delivery_tag)
            except ResponseError as error:
                has_code = any(code in str(error) for code in OUTAGE_CODES)
                if not (has_code or isinstance(error, ClusterDownError)):
                    raise
            else:
                return


class Channel(redis.Channel):
    """The part of our transport's channel that only workers use."""

    QoS = _QoS
