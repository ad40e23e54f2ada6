"""Coalesces the calls of asyncio tasks; see :mod:`multipaxos.client.coalescing`."""

import asyncio
from collections.abc import Sequence

from typing_extensions import override

from multipaxos.client.coalescing import ENDED, Answer, Caller, Coalescer, Group, carry
from multipaxos.machines.state_machine import Command


class AsyncCaller(Caller):
    """A task that waits for the *answer*."""

    __slots__ = ("answer",)

    def __init__(self, command: Command, deadline: float) -> None:
        """Begin to wait."""
        super().__init__(command, deadline)
        self.answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

    @override
    def tell(self, answer: Answer) -> None:
        """Wake the task, if it still waits."""
        if not self.answer.done():
            self.answer.set_result(answer)


class AsyncCoalescer(Coalescer[AsyncCaller]):
    """Sends each shared request in a task of its own. State: these tasks, the *carriers*."""

    _caller_type = AsyncCaller

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._carriers: set[asyncio.Task[None]] = set()

    @override
    async def _wait(self, group: Group[AsyncCaller], caller: AsyncCaller) -> Answer:
        if len(group.waiting) == 1:
            self._hurry_later(group)
        try:
            return await caller.answer
        finally:
            caller.has_left = True

    @override
    def _end_request(self, group: Group[AsyncCaller], callers: Sequence[Caller] = ()) -> None:
        for caller in callers:
            caller.tell(ENDED)
        group.under_way -= 1
        group.is_gathering = False
        while group.has_room and (callers := group.take()):
            self._carry(group, callers)
        if group.waiting:
            self._hurry_later(group)

    def _hurry_later(self, group: Group[AsyncCaller]) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(group.patience_seconds, self._hurry, group, group.waiting[0])

    def _hurry(self, group: Group[AsyncCaller], oldest: AsyncCaller) -> None:
        """Send all waiting calls if *oldest* still waits: the requests in flight are slow."""
        if group.waiting and group.waiting[0] is oldest:
            while callers := group.take():
                self._carry(group, callers)

    def _carry(self, group: Group[AsyncCaller], callers: Sequence[AsyncCaller]) -> None:
        group.under_way += 1
        carrier = asyncio.get_running_loop().create_task(self._carrying(group, callers))
        self._carriers.add(carrier)
        carrier.add_done_callback(self._carriers.discard)
        # Not inside the task, which may be cancelled before it starts.
        carrier.add_done_callback(lambda _: self._end_request(group, callers))

    async def _carrying(self, group: Group[AsyncCaller], callers: Sequence[AsyncCaller]) -> None:
        await carry(self._pool, callers)
        # Answered callers may call again before this task is done, and so share the next request.
        group.is_gathering = True
