"""
A counter that can reset after a fixed window, for example to limit requests per minute.

>>> visits = Counter(store, key="visits:ann", window_seconds=60)
>>> [visits.add() <= 2 for _ in range(3)]
[True, True, False]
"""

from math import ceil, inf

from multipaxos.chain.outcomes import Chosen
from multipaxos.client.calls import result_or_raise
from multipaxos.client.transport.backend import blocking
from multipaxos.recipes.base.recipe import KeyedRecipe, StoreOrSession


class BaseCounter(KeyedRecipe):
    """A counter at *key* that resets *window_seconds* after its first addition, or never."""

    is_paced = False  # No concurrency limit: concurrent additions are batched into one request.
    key_separators = ""

    def __init__(
        self, store: StoreOrSession, *, key: str, window_seconds: float | None = None
    ) -> None:
        """Build on a *store* or a session. Nothing is written yet."""
        super().__init__(store, key=key)
        if window_seconds is not None and not 0 < window_seconds < inf:
            raise ValueError(f"window_seconds must be above 0, not {window_seconds!r}")
        self.window_seconds = window_seconds


class AsyncCounter(BaseCounter):
    """:class:`Counter` for asyncio."""

    is_async = True

    async def add(self, amount: int = 1) -> int:
        """Add *amount* and return the total. Raises UnknownOutcomeError if in doubt."""
        increment = ("INCRBY", self.key, str(amount))
        with self._new_call() as call:  # Sends commands under one timeout.
            if self.window_seconds is None:
                reply = await call.execute(*increment)
                return int(reply.result)
            window_ms = ceil(self.window_seconds * 1000)
            start_window = ("SET", self.key, "0", "NX", "PX", str(window_ms))
            watched_keys: dict[str, str] = {}
            link, (_, total) = await call.transact(watched_keys, start_window, increment)
        # A command that fails inside a transaction has its error as its result. Wrap that as the
        # outcome of a committed (chosen) request, to raise the usual exception.
        result_or_raise(Chosen(link=link, result=total))
        return int(total)

    async def read(self) -> int:
        """Return the current total."""
        with self._new_call() as call:
            reply = await call.execute("GET", self.key)
            return int(reply.result or 0)


class Counter(BaseCounter):
    """A counter at one key. With a time window it serves as a rate limiter."""

    add = blocking(AsyncCounter.add)
    read = blocking(AsyncCounter.read)
