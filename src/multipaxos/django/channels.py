"""
A channel layer for Django Channels, in the broker's database.

It keeps the keys of channels-redis: a sorted set of messages for each named channel, and one for
all consumers of a process. But a write costs more here than in Redis. So sending takes one write,
and a process takes all its waiting messages with one write.
"""

import asyncio
import time
from collections import defaultdict, deque
from collections.abc import Mapping
from math import inf
from typing import Any, TypeAlias

from channels.exceptions import ChannelFull
from channels_redis.core import BoundedQueue, RedisChannelLayer
from django.core.exceptions import ImproperlyConfigured
from redis import RedisError
from redis.asyncio import BlockingConnectionPool

from multipaxos.django import options
from multipaxos.django.stores import broker_url
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce

Message: TypeAlias = dict[str, Any]

DEFAULT_CAPACITY = 1000
"""The messages of a failover arrive at once, and are often more than channels-redis's 100."""
MESSAGES_PER_POP = 50
CONNECTIONS_MAX = 100
CONNECTION_WAIT_SECONDS = 30.0
RETRY_SECONDS = 1.0
WARNING_INTERVAL_SECONDS = 60.0
RECIPIENTS = "__asgi_channel__"
"""The field of a stored message that names the consumers' channels."""

FULL = "a channel was full. If its consumer is alive, speed it up, or raise capacity in CONFIG"
EXPIRED = "nobody received them before their expiry"


class _Drops:
    """Logs the first dropped message at once, and further ones at most once a minute."""

    def __init__(self) -> None:
        self._count = 0
        self._warnings = LogOnce(WARNING_INTERVAL_SECONDS)

    def record(self, count: int, reason: str) -> None:
        self._count += count
        if self._count and self._warnings.is_due():
            message = "the channel layer drops messages (%d since its last warning): %s"
            log.warning(message, self._count, reason)
            self._count = 0


class _ConsumersQueue(BoundedQueue):
    """The messages that this process has received for one consumer."""

    def __init__(self, capacity: int, drops: _Drops) -> None:
        super().__init__(capacity)
        self._drops = drops

    def put_nowait(self, item: Message) -> None:
        self._drops.record(int(self.full()), FULL)
        super().put_nowait(item)


class ChannelLayer(RedisChannelLayer):
    """For ``CHANNEL_LAYERS``. It joins the cluster when it first sends or receives."""

    def __init__(self, capacity: int = DEFAULT_CAPACITY, **config: Any) -> None:
        if not hasattr(self, "require_valid_channel_name"):
            raise ImproperlyConfigured(
                f"{options.CHANNEL_LAYER} needs at least Channels 4.2.2: "
                "run 'pip install --upgrade channels'"
            )
        options.check_no_channel_hosts(config)
        super().__init__(capacity=capacity, **config)
        self._overflows = _Drops()
        self._expiries = _Drops()
        self.receive_buffer: defaultdict[str, _ConsumersQueue] = defaultdict(
            lambda: _ConsumersQueue(capacity, self._overflows)
        )
        self._popped: defaultdict[str, deque[bytes]] = defaultdict(deque)
        """By key, the messages of this process that are not yet in their consumers' queues."""
        self._pops: dict[str, asyncio.Task[None]] = {}

    def create_pool(self, index: int) -> BlockingConnectionPool:  # noqa: ARG002 - there is one host
        return BlockingConnectionPool.from_url(
            broker_url(),
            max_connections=CONNECTIONS_MAX,
            timeout=CONNECTION_WAIT_SECONDS,
            # The proxy ends every wait. A client that gave up earlier could lose a popped message.
            socket_timeout=None,
        )

    # -- sending -----------------------------------------------------------------------------------

    async def send(self, channel: str, message: Message) -> None:
        assert isinstance(message, dict), "message is not a dict"
        self.require_valid_channel_name(channel)
        if await self._store({self._key(channel): [channel]}, message):
            raise ChannelFull

    async def group_add(self, group: str, channel: str) -> None:
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        key = self._group_key(group)
        now = time.time()
        transaction = self.connection(0).pipeline()
        transaction.zremrangebyscore(key, 0, now - self.group_expiry)
        transaction.zadd(key, {channel: now})
        transaction.expire(key, self.group_expiry)
        await transaction.execute()

    async def group_send(self, group: str, message: Message) -> None:
        self.require_valid_group_name(group)
        added_since = time.time() - self.group_expiry
        members = await self.connection(0).zrangebyscore(self._group_key(group), added_since, inf)
        channels_by_key = defaultdict(list)
        for channel in map(bytes.decode, members):
            channels_by_key[self._key(channel)].append(channel)
        self._overflows.record(await self._store(channels_by_key, message), FULL)

    async def _store(self, channels_by_key: Mapping[str, list[str]], message: Message) -> int:
        """Add *message* to each key that has room; return the number of keys that are full."""
        now = time.time()
        expired_at = now - self.expiry
        counts = self.connection(0).pipeline(transaction=False)
        for key in channels_by_key:
            counts.zcount(key, expired_at, inf)
        keys_with_room = [
            key
            for key, count in zip(channels_by_key, await counts.execute(), strict=True)
            if count < self.get_capacity(channels_by_key[key][0])
        ]
        transaction = self.connection(0).pipeline()
        for key in keys_with_room:
            transaction.zremrangebyscore(key, 0, expired_at)
            transaction.zadd(
                key, {self.serialize({**message, RECIPIENTS: channels_by_key[key]}): now}
            )
            transaction.expire(key, int(self.expiry))
        expired_counts = (await transaction.execute())[::3]
        self._expiries.record(sum(expired_counts), EXPIRED)
        return len(channels_by_key) - len(keys_with_room)

    def _key(self, channel: str) -> str:
        return f"{self.prefix}{self.non_local_name(channel)}"

    # -- receiving ---------------------------------------------------------------------------------

    async def receive(self, channel: str) -> Message:
        try:
            return await super().receive(channel)  # type: ignore[no-any-return]
        except asyncio.CancelledError:
            # The last consumer ends the pop, which would take the messages of another event loop.
            if not self.receive_count and (
                pops := [pop for pop in self._pops.values() if pop.cancel()]
            ):
                self._pops.clear()
                await asyncio.wait(pops)
            raise

    async def receive_single(self, channel: str) -> tuple[str | list[str], Message]:
        """Return the next message of a named channel or of this process, and its recipients."""
        if "!" not in channel:
            return await self._receive_named(channel)
        key = self._key(channel)
        while not self._popped[key]:
            # The caller may be cancelled, but the pop has messages for other consumers too.
            await asyncio.shield(self._running_pop(key))
        message = self.deserialize(self._popped[key].popleft())
        return message.pop(RECIPIENTS), message

    async def _receive_named(self, channel: str) -> tuple[str | list[str], Message]:
        """Take only one message, because workers share the channel. They outlive any outage."""
        while True:
            try:
                return await super().receive_single(channel)  # type: ignore[no-any-return]
            except RedisError as error:
                log.warning("the channel %r cannot be read, and is tried again: %s", channel, error)
            await asyncio.sleep(RETRY_SECONDS)

    def _running_pop(self, key: str) -> asyncio.Task[None]:
        if key not in self._pops or self._pops[key].done():
            self._pops[key] = asyncio.create_task(self._pop(key))
        return self._pops[key]

    async def _pop(self, key: str) -> None:
        connection = self.connection(0)
        reply = await connection.bzmpop(
            self.brpop_timeout, 1, [key], min=True, count=MESSAGES_PER_POP
        )
        if reply:
            _, messages_and_times = reply
            self._popped[key].extend(message for message, _ in messages_and_times)

    async def flush(self) -> None:
        self._popped.clear()
        await super().flush()
