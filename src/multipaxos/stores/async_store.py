"""``connect_async``, and its ``AsyncStore``, which has the methods of the blocking ``Store``."""
# ruff: noqa: SLF001 - these classes publish the private coroutines of NetworkStore

import asyncio
from collections.abc import Generator, Mapping, Sequence
from functools import cached_property
from inspect import getmembers, isfunction
from typing import Any, Self

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.async_watch import AsyncWatch
from multipaxos.client.calls import TIMEOUT_SECONDS, Argument, StrOrBytes
from multipaxos.client.errors import ClosedError
from multipaxos.client.multiplexing.async_coalescing import AsyncCoalescer
from multipaxos.client.servers import Endpoint, Identity, check_timeout
from multipaxos.client.sessions.pool_builder import AddressesOrConfig, OptionalPath, build_pool
from multipaxos.client.transport.asyncio_backend import (
    AsyncioBackend,
    ConnectStreams,
    connect_streams,
)
from multipaxos.stores.methods import AsyncMethods
from multipaxos.stores.network_store import NetworkStore
from multipaxos.system.background_loop import background_loop


def connect_async(  # noqa: PLR0913 - the same arguments as connect
    addresses: AddressesOrConfig,
    *,
    timeout_seconds: float = TIMEOUT_SECONDS,
    user: str | None = None,
    password: str | None = None,
    database: int | None = None,
    name: str = "client",
    identities: Mapping[Endpoint, Identity] | None = None,
    tls_ca_file: OptionalPath = None,
    tls_certificate_file: OptionalPath = None,
    tls_key_file: OptionalPath = None,
    open_streams: ConnectStreams = connect_streams,
) -> "Connecting":
    """
    Create an asyncio client, which connects when you use ``await`` or ``async with`` on it.

    The arguments give the servers' addresses, the timeout, the login and the TLS files. They are
    described in :func:`multipaxos.connect`.

    >>> async def main():
    ...     async with connect_async("127.0.0.1:7001,127.0.0.1:7002") as store:
    ...         await store.set("greeting", "hello")
    ...         return await store.get("greeting")
    >>> asyncio.run(main())
    'hello'
    """
    pool = build_pool(
        addresses,
        lambda tls: AsyncioBackend(tls.open_streams if tls else open_streams),
        name=name,
        user=user,
        password=password,
        database=database,
        identities=identities,
        tls_files=(tls_ca_file, tls_certificate_file, tls_key_file),
        has_custom_connect=open_streams is not connect_streams,
        routes_to_master=True,
    )
    return Connecting(AsyncStore(pool, timeout_seconds=check_timeout(timeout_seconds)))


class Connecting:
    """An :class:`AsyncStore` that is not connected yet: ``await`` it, or use ``async with``."""

    def __init__(self, store: "AsyncStore") -> None:
        self._store = store

    def __await__(self) -> Generator[Any, Any, "AsyncStore"]:
        """Connect. Raises NotReachableError or AuthenticationError if that fails."""
        return self._store._connect().__await__()

    async def __aenter__(self) -> "AsyncStore":
        return await self

    async def __aexit__(self, *_: object) -> None:
        await self._store.close()


class AsyncStore(NetworkStore, AsyncMethods):
    """
    The asyncio version of :class:`multipaxos.Store`. Use it in one loop at a time.

    If a task is cancelled during a call, that call may or may not take effect.
    """

    _coalescer_type = AsyncCoalescer

    execute = NetworkStore._execute_command
    stale_get = NetworkStore._stale_get
    status = NetworkStore._status
    meet = NetworkStore._check_reachable

    async def close(self) -> None:
        """
        Close all connections permanently, and end the subscriptions to changes.

        A request that was already sent may still take effect.
        """
        await self._close()
        if (twin := vars(self).pop("_twin", None)) is not None:
            asyncio.run_coroutine_threadsafe(twin.close(), background_loop())

    @cached_property
    def _twin(self) -> "AsyncStore":
        """
        A store with its own connections, which only the background loop uses.

        The program's loop would not do: it may not exist yet, or be waiting for the caller.
        """
        pool = self._pool.without_master_routing()
        pool.route = self._pool.route
        return AsyncStore(pool, timeout_seconds=self.timeout_seconds)

    @override
    def _execute_from_thread(self, command: Sequence[Argument], seconds: float) -> Outcome:
        if self._pool.is_closed:
            raise ClosedError("this store is closed")
        loop = background_loop()
        request = self._twin._execute(command, seconds)
        return asyncio.run_coroutine_threadsafe(request, loop).result()

    def watch(
        self,
        key: StrOrBytes | None = None,
        *,
        prefix: StrOrBytes | None = None,
        from_link: int | None = None,
        yield_missed: bool = False,
    ) -> AsyncWatch:
        """
        Return an iterator over the changes of *key*, of the keys with *prefix*, or of everything.

        The watch starts when it is entered (``async with``), or at the first iteration. If its
        server fails, the watch continues at another server.

        *from_link* is the number of an entry in the cluster's replicated log. If it is given, the
        watch starts with that entry's changes. A watch that has missed changes raises
        MissedChangesError, unless *yield_missed* is true. :meth:`Store.watch` has the details.

        >>> async def main():
        ...     async with (
        ...         connect_async("127.0.0.1:7001") as store,
        ...         store.watch("greeting") as changes,
        ...     ):
        ...         await store.set("greeting", "hello")
        ...         async for change in changes:
        ...             return change.value
        >>> asyncio.run(main())
        'hello'
        """
        return AsyncWatch(
            self._pool,
            key=key,
            prefix=prefix,
            from_link=from_link,
            yield_missed=yield_missed,
            timeout_seconds=self.timeout_seconds,
            coalescer=self._coalescer,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


# Python's errors about wrong arguments would otherwise name the internal base classes.
for _name, _method in getmembers(AsyncStore, isfunction):
    if not _name.startswith("_"):
        _method.__qualname__ = f"AsyncStore.{_name}"
