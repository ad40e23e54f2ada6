"""What recipes need of a store."""

from collections.abc import Callable
from typing import Any, Protocol

from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.servers_clock import ServersClock
from multipaxos.objects.store_protocol import StoreProtocol


class RecipeStore(StoreProtocol, Protocol):
    """A store with watches: a client or an embedded server, blocking or for asyncio."""

    @property
    def _servers_clock(self) -> ServersClock | None:
        """Reads the servers' time of day; None if the server runs in this process."""

    @property
    def _restarts_after_halt(self) -> bool:
        """Whether the server runs in this process and is restarted, which ends its watches."""

    @property
    def _make_pool(self) -> Callable[[], SessionPool] | None:
        """Returns a pool with new connections; None unless the store is from ``join``."""

    def watch(
        self, key: str | None, *, prefix: str | None, from_link: int, yield_missed: bool
    ) -> Any:
        """Return an iterator over changes, which only the store's runner reads."""
