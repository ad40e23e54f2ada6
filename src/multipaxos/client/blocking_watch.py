"""The watch that a blocking store returns."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from math import inf
from typing import Self

from typing_extensions import override

from multipaxos.client.calls import StrOrBytes
from multipaxos.client.errors import ClosedError
from multipaxos.client.multiplexing.watch_streams import Subscription
from multipaxos.client.servers import check_timeout
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.watching import Change, raise_if_missed


class BaseWatch(Iterator[Change], ABC):
    """The base class of blocking watches. Iteration ends when the watch or its client is closed."""

    @abstractmethod
    def next(self, timeout_seconds: float | None = None) -> Change | None:
        """
        Return the next change, or None after *timeout_seconds*. Raises ClosedError if closed.

        After missed changes, it takes longer while the key's large value keeps arriving.
        """

    @abstractmethod
    def close(self) -> None:
        """End the watch."""

    @override
    def __next__(self) -> Change:
        try:
            change = self.next()
        except ClosedError:
            raise StopIteration from None
        assert change is not None, "there is no timeout"
        return change

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Watch(BaseWatch):
    """
    An iterator over the changes to the watched keys. It yields each change once, in order.

    Only one thread may iterate over it, but any thread may close it.
    """

    def __init__(
        self,
        pool: SessionPool,
        *,
        link: int,
        key: StrOrBytes | None,
        prefix: StrOrBytes | None = None,
        yield_missed: bool = False,
    ) -> None:
        """
        Watch through the *pool* of sessions, starting after log entry number *link*.

        Applications should use :meth:`multipaxos.Store.watch`.
        """
        self._clock = pool.clock
        self._yields_missed = yield_missed
        self._subscription = Subscription(pool, link, key, prefix)

    @override
    def next(self, timeout_seconds: float | None = None) -> Change | None:
        seconds = inf if timeout_seconds is None else check_timeout(timeout_seconds)
        change = run_blocking(self._subscription.next_change(self._clock() + seconds))
        if not self._yields_missed:
            raise_if_missed(change)
        return change

    @override
    def close(self) -> None:
        self._subscription.close()
