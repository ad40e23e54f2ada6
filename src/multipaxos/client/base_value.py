"""The code that the blocking client and the asyncio client share, written as coroutines."""

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, ClassVar, Self, TypeVar

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.calls import (
    Argument,
    StaleValue,
    Text,
    Timeout,
    as_words,
    checked_text,
    chosen_in,
    get_command,
    told,
)
from multipaxos.client.coalescing import Coalescer
from multipaxos.client.errors import ProtocolError
from multipaxos.client.member_list import MemberList
from multipaxos.client.pool import Pool
from multipaxos.client.reconfiguration import Reconfiguration, member_list, reconfigure_through
from multipaxos.client.servers import Endpoint, check_timeout, shown
from multipaxos.client.servers_clock import ServersClock
from multipaxos.client.session import ClientSession
from multipaxos.client.wire import has_bytes, outcome_of, pack, text_or_none

A = TypeVar("A")

TIMEOUT_SECONDS = 5.0


class BaseValue:
    """The base class of :class:`Value` and :class:`AsyncValue`."""

    _coalescer_type: ClassVar[type[Coalescer[Any]]]
    _make_pool: Callable[[], Pool] | None = None
    """If ``join`` made this store: returns a pool that shares no connection with the store."""

    def __init__(self, lanes: Pool, *, timeout_seconds: float) -> None:
        """
        Set up the client without connecting.

        Applications do not call this directly: they use :func:`connect` or :func:`connect_async`.
        """
        self.timeout_seconds = timeout_seconds
        self._pool = lanes
        """The sessions, each with its own connection, through which requests are sent."""
        self._home = lanes.without_route()
        """The sessions that still ask the first server, once the others have gone to the master."""
        self._coalescer = self._coalescer_type(lanes)
        """Batches concurrent calls into shared requests."""
        self._servers_clock = ServersClock(self._home)

    # The subclasses offer this method under the name "execute", which its docstring describes.
    async def _outcome_of(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        """
        Run any *command*, and return an object that describes its outcome, even if it failed.

        By contrast, :meth:`call` returns only the result, and raises an error if the command did
        not succeed.

        If *timeout_seconds* is given, it replaces the client's timeout for this call. Such a call
        is sent alone, not batched with other calls.

        >>> value.execute("SET", "hello")
        Chosen(link=1, result=True)
        >>> value.execute("SET")
        Refused(reason="ERR wrong number of arguments for 'set' command")
        >>> dictionary.set("colour", "blue")
        True
        >>> dictionary.execute("INCR", "colour")
        Chosen(link=2, result=Failure(text='ERR value is not an integer or out of range'))

        Raises NotReachableError, AuthenticationError or ClosedError only when it is certain that
        nothing was sent.
        """
        words = as_words(command)
        if timeout_seconds is None:
            return told(await self._coalescer.execute(words, self.timeout_seconds), command)
        return told(await self._run(ClientSession.execute, words, seconds=timeout_seconds), command)

    async def _stale_get(self, *key: Text, timeout_seconds: Timeout = None) -> StaleValue:
        """
        Read a value from one server's local copy of the data, which may be out of date.

        That server does not consult the other servers, so this works even if most of them are down.

        >>> value.set("hello")
        True
        >>> value.stale_get()
        StaleValue(value='hello', link=1, server='127.0.0.1:7001')
        """
        packed = pack("MULTIPAXOS", "STALE", *as_words(get_command("stale_get", key)))

        def ask(session: ClientSession, *, deadline: float) -> Awaitable[tuple[Endpoint, Any]]:
            session.uses_bytes |= has_bytes(key)
            return session.question(packed, deadline=deadline)

        server, reply = await self._run(ask, seconds=timeout_seconds, is_local=True)
        chosen = chosen_in(outcome_of(reply, is_in_bytes=has_bytes(key)))
        return StaleValue(value=checked_text(chosen.result), link=chosen.link, server=shown(server))

    async def _status(self, *, timeout_seconds: Timeout = None) -> dict[str, Any]:
        """Return the status of the server in use, as ``multipaxos status`` shows it."""
        packed = pack("MULTIPAXOS", "STATUS")
        _, reply = await self._run(
            ClientSession.question, packed, seconds=timeout_seconds, is_local=True
        )
        if (text := text_or_none(reply)) is None:
            raise ProtocolError("the server's answer is empty")
        return dict(json.loads(text))

    async def _meet(self) -> None:
        """Check that some server answers. Raises NotReachableError or another ClientError."""
        await self._run(ClientSession.meet)

    async def _close(self) -> None:
        """
        Close all connections for good, and end the watches.

        A request that was already sent may still take effect.
        """
        self._pool.close()
        self._home.close()

    async def _connect(self) -> Self:
        try:
            await self._meet()
        except BaseException:
            self._pool.close()
            raise
        return self

    async def _member_list(self) -> MemberList:
        return await self._run(member_list)

    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        return await self._run(partial(reconfigure_through, force=force), change)

    async def _run(
        self,
        work: Callable[..., Awaitable[A]],
        *arguments: object,
        seconds: Timeout = None,
        is_local: bool = False,
    ) -> A:
        seconds = self.timeout_seconds if seconds is None else check_timeout(seconds)
        pool = self._home if is_local and self._pool.route.was_used else self._pool
        return await pool.run(work, *arguments, deadline=pool.seconds() + seconds)
