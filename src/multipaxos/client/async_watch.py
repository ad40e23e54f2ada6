"""The watch that a store for asyncio returns."""

from collections.abc import AsyncIterator
from typing import Any, Self

from typing_extensions import override

from multipaxos.client.calls import StrOrBytes, normalize_command
from multipaxos.client.errors import ClosedError
from multipaxos.client.multiplexing.async_coalescing import AsyncCoalescer
from multipaxos.client.multiplexing.coalescing import CallCoalescer
from multipaxos.client.multiplexing.watch_streams import Subscription
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.watching import Change, link_before, newest_link, raise_if_missed


class AsyncWatch(AsyncIterator[Change]):
    """
    An async iterator over changes to the watched data. It yields each change once, in order.

    Only one task may iterate over it, but any task may close it.
    """

    def __init__(
        self,
        pool: SessionPool,
        *,
        key: StrOrBytes | None,
        prefix: StrOrBytes | None = None,
        from_link: int | None = None,
        yield_missed: bool = False,
        timeout_seconds: float,
        coalescer: CallCoalescer[Any] | None = None,
    ) -> None:
        """Set up a watch on the *pool* of sessions. Applications use :meth:`AsyncStore.watch`."""
        self._pool = pool
        self._key = key
        self._prefix = prefix
        self._yields_missed = yield_missed
        self._timeout_seconds = timeout_seconds
        self._coalescer = coalescer or AsyncCoalescer(pool)
        self._is_closed = False
        self._subscription: Subscription | None = None
        """The source of the changes; None until the watch knows at which log entry to start."""
        if from_link is not None:
            self._subscription = Subscription(pool, link_before(from_link), key, prefix)

    @override
    async def __anext__(self) -> Change:
        """Wait for the next change; the iteration ends when the watch, or its client, is closed."""
        try:
            subscription = await self._ensure_subscribed()
            change = await subscription.next_change()
        except ClosedError:
            raise StopAsyncIteration from None
        assert change is not None, "there is no timeout"
        if not self._yields_missed:
            raise_if_missed(change)
        return change

    async def close(self) -> None:
        """End the watch."""
        self._is_closed = True
        if self._subscription is not None:
            self._subscription.close()

    async def __aenter__(self) -> Self:
        await self._ensure_subscribed()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _ensure_subscribed(self) -> Subscription:
        if self._subscription is None and not self._is_closed:
            link = await newest_link(
                self._pool.servers,
                self._key,
                self._prefix,
                lambda read: self._coalescer.execute(
                    normalize_command(read), self._timeout_seconds
                ),
            )
            if not self._is_closed:
                self._subscription = Subscription(self._pool, link, self._key, self._prefix)
        if self._subscription is None:
            raise ClosedError("this watch is closed")
        return self._subscription
