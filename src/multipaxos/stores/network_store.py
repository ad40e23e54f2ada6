"""The code that ``Store`` and ``AsyncStore`` share, written as coroutines."""

import json
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Any, ClassVar, Self, TypeVar

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.calls import (
    Argument,
    StaleValue,
    StrOrBytes,
    Timeout,
    chosen_or_raise,
    expect_string,
    get_command,
    match_result_type,
    normalize_command,
)
from multipaxos.client.errors import ProtocolError
from multipaxos.client.member_list import MemberList
from multipaxos.client.multiplexing.coalescing import CallCoalescer
from multipaxos.client.servers import Endpoint, check_timeout, format_endpoint, on_extension_of
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.reconfiguration import (
    Reconfiguration,
    fetch_member_list,
    reconfigure_via_session,
)
from multipaxos.client.sessions.servers_clock import ServersClock
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.wire import decode_optional_string, encode_resp, has_bytes, parse_outcome
from multipaxos.stores.methods import BaseStore

A = TypeVar("A")


class NetworkStore(BaseStore):
    """
    The base class of the stores that use the network, :class:`Store` and :class:`AsyncStore`.

    In the examples, ``store`` and ``dictionary`` are blocking stores. ``Chosen`` holds a command's
    log position (link) and its result.
    """

    _servers_clock: ServersClock
    _coalescer_type: ClassVar[type[CallCoalescer[Any]]]
    _joined_addresses: Sequence[Hashable] = ()
    """Set by ``join``: what stands for its cluster even before the cluster has an address."""

    def __init__(self, pool: SessionPool, *, timeout_seconds: float) -> None:
        """
        Set up the client on the *pool* of sessions, without connecting.

        Applications do not call this directly: they use :func:`connect` or :func:`connect_async`.
        """
        self.timeout_seconds = timeout_seconds
        self._pool = pool
        """The sessions, each with its own connection, through which requests are sent."""
        self._unrouted_pool = pool.without_master_routing()
        """Sessions that stay with the first server, even when ``_pool`` is routed to the master."""
        self._coalescer = self._coalescer_type(pool)
        """Batches concurrent calls into shared requests."""
        self._servers_clock = ServersClock(self._unrouted_pool)
        """Reads the time from the servers."""

    @override
    def _locations(self) -> Sequence[Hashable]:
        addresses = self._joined_addresses or self._pool.servers.configured
        return [(address, self._pool.database) for address in addresses]

    # The subclasses offer this method under the name "execute", which its docstring describes.
    async def _execute_command(
        self, *command: Argument, timeout_seconds: Timeout = None
    ) -> Outcome:
        """
        Run any *command*, and return an object that describes its outcome, even if it failed.

        By contrast, :meth:`call` returns only the result, and raises an error if the command did
        not succeed.

        If *timeout_seconds* is given, it replaces the client's timeout for this call. Such a call
        is sent alone, not batched with other calls. The client's timeout excludes the time in which
        a large reply arrives, but *timeout_seconds* includes it.

        >>> store.execute("SET", "greeting", "hello")
        Chosen(link=1, result=True)
        >>> store.execute("SET")
        Refused(reason="ERR wrong number of arguments for 'set' command")
        >>> dictionary.set("colour", "blue")
        True
        >>> dictionary.execute("INCR", "colour")
        Chosen(link=2, result=Failure(text='ERR value is not an integer or out of range'))

        Raises NotReachableError, AuthenticationError or ClosedError only when it is certain that
        nothing was sent.
        """
        arguments = normalize_command(command)
        if timeout_seconds is None:
            outcome = await self._coalescer.execute(arguments, self.timeout_seconds)
        else:
            seconds = check_timeout(timeout_seconds)
            on_extension = on_extension_of(timeout_seconds)
            outcome = await self._coalescer.execute_unbatched(arguments, seconds, on_extension)
        return match_result_type(outcome, command)

    async def _stale_get(self, *key: StrOrBytes, timeout_seconds: Timeout = None) -> StaleValue:
        """
        Read a value from one server's local copy of the data, which may be out of date.

        That server does not consult the other servers, so this works even if most of them are down.

        >>> store.set("greeting", "hello")
        True
        >>> store.stale_get("greeting")
        StaleValue(value='hello', link=1, server='127.0.0.1:7001')
        """
        command = normalize_command(get_command("stale_get", key))
        request = encode_resp("MULTIPAXOS", "STALE", *command)

        def send_query(
            session: ClientSession, *, deadline: float
        ) -> Awaitable[tuple[Endpoint, Any]]:
            session.uses_bytes |= has_bytes(key)
            return session.query(request, on_extension_of(timeout_seconds), deadline=deadline)

        server, reply = await self._run_in_session(
            send_query, seconds=timeout_seconds, avoids_routing=True
        )
        chosen = chosen_or_raise(parse_outcome(reply, wants_bytes=has_bytes(key)))
        return StaleValue(
            value=expect_string(chosen.result), link=chosen.link, server=format_endpoint(server)
        )

    async def _status(self, *, timeout_seconds: Timeout = None) -> dict[str, Any]:
        """Return the status of the server in use, as ``multipaxos status`` shows it."""
        return await self._query_status(timeout_seconds, avoids_routing=True)

    async def _query_status(
        self, seconds: Timeout = None, *, avoids_routing: bool
    ) -> dict[str, Any]:
        request = encode_resp("MULTIPAXOS", "STATUS")
        _, reply = await self._run_in_session(
            ClientSession.query, request, seconds=seconds, avoids_routing=avoids_routing
        )
        status_json = decode_optional_string(reply)
        if status_json is None:
            raise ProtocolError("the server's answer is empty")
        return dict(json.loads(status_json))

    async def _check_reachable(self) -> None:
        """Check that some server answers. Raises NotReachableError or another ClientError."""
        await self._run_in_session(ClientSession.connect_any)

    async def _close(self) -> None:
        """
        Close all connections permanently, and end the subscriptions to changes.

        A request that was already sent may still take effect.
        """
        self._pool.close()
        self._unrouted_pool.close()

    async def _connect(self) -> Self:
        try:
            await self._check_reachable()
        except BaseException:
            self._pool.close()
            raise
        return self

    @override
    async def _member_list(self) -> MemberList:
        return await self._run_in_session(fetch_member_list)

    @override
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        return await self._run_in_session(partial(reconfigure_via_session, force=force), change)

    async def _run_in_session(
        self,
        operation: Callable[..., Awaitable[A]],
        *arguments: object,
        seconds: Timeout = None,
        avoids_routing: bool = False,
    ) -> A:
        seconds = self.timeout_seconds if seconds is None else check_timeout(seconds)
        pool = self._pool
        if avoids_routing and pool.route.was_used:
            pool = self._unrouted_pool
        return await pool.run(operation, *arguments, deadline=pool.clock() + seconds)
