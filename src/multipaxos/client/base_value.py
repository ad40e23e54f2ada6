"""What the blocking value and asyncio's have in common: how a call gets to a session."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, ClassVar, TypeVar

from multipaxos.chain.links import Outcome
from multipaxos.client.calls import Argument, Timeout, as_words, told
from multipaxos.client.coalescing import Coalescer
from multipaxos.client.member_list import MemberList
from multipaxos.client.pool import Pool
from multipaxos.client.reconfiguration import Reconfiguration, member_list, reconfigure_through
from multipaxos.client.servers import check_timeout
from multipaxos.client.session import ClientSession

A = TypeVar("A")

TIMEOUT_SECONDS = 5.0


class BaseValue:
    """State: the pool of sessions for its requests, and the calls that wait to share one."""

    _coalescer_type: ClassVar[type[Coalescer[Any]]]

    def __init__(self, lanes: Pool, *, timeout_seconds: float) -> None:
        """Start without a connection. Use :func:`connect` or :func:`connect_async`."""
        self.timeout_seconds = timeout_seconds
        self._pool = lanes
        self._coalescer = self._coalescer_type(lanes)

    async def _outcome_of(self, command: Sequence[Argument], seconds: Timeout) -> Outcome:
        words = as_words(command)
        if seconds is None:
            return told(await self._coalescer.execute(words, self.timeout_seconds), command)
        return told(await self._run(ClientSession.execute, words, seconds=seconds), command)

    async def _member_list(self) -> MemberList:
        return await self._run(member_list)

    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        return await self._run(partial(reconfigure_through, force=force), change)

    async def _run(
        self, work: Callable[..., Awaitable[A]], *arguments: object, seconds: Timeout = None
    ) -> A:
        seconds = self.timeout_seconds if seconds is None else check_timeout(seconds)
        return await self._pool.run(work, *arguments, deadline=self._pool.seconds() + seconds)
