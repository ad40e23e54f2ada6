"""
Combines calls that several asyncio tasks make at the same time into one request (a *batch*).

The rules for batching are in :mod:`multipaxos.client.coalescing`.
"""

import asyncio
from collections.abc import Sequence

from typing_extensions import override

from multipaxos.client.coalescing import ENDED, Answer, Caller, Coalescer, Group, send_batch
from multipaxos.machines.state_machine import Command


class AsyncCaller(Caller):
    """An asyncio task that waits for the answer to its command."""

    __slots__ = ("answer",)

    def __init__(self, command: Command, deadline: float) -> None:
        """Record the call, and create the future on which its task awaits the answer."""
        super().__init__(command, deadline)
        self.answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

    @override
    def tell(self, answer: Answer) -> None:
        """Wake the task, if it still waits."""
        if not self.answer.done():
            self.answer.set_result(answer)


class AsyncCoalescer(Coalescer[AsyncCaller]):
    """Combines concurrent calls into batches, and starts an asyncio task to send each batch."""

    _caller_type = AsyncCaller

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._sending_tasks: set[asyncio.Task[None]] = set()
        """
        The tasks that are sending requests. This set keeps them from being garbage collected,
        because the event loop holds only weak references to tasks.
        """

    @override
    async def _wait(self, group: Group[AsyncCaller], caller: AsyncCaller) -> Answer:
        if len(group.waiting) == 1:
            self._limit_wait(group)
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
        while group.may_send and (callers := group.take()):
            self._start_request(group, callers)
        if group.waiting:
            self._limit_wait(group)

    def _limit_wait(self, group: Group[AsyncCaller]) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(group.patience_seconds, self._send_if_overdue, group, group.waiting[0])

    def _send_if_overdue(self, group: Group[AsyncCaller], oldest: AsyncCaller) -> None:
        """Send all queued calls now if *oldest* is still queued: it has waited long enough."""
        if group.waiting and group.waiting[0] is oldest:
            while callers := group.take():
                self._start_request(group, callers)

    def _start_request(self, group: Group[AsyncCaller], callers: Sequence[AsyncCaller]) -> None:
        group.under_way += 1
        task = asyncio.get_running_loop().create_task(self._send_and_answer(group, callers))
        self._sending_tasks.add(task)
        task.add_done_callback(self._sending_tasks.discard)
        # End the request in a callback, not in the task's own code, because the task may be
        # cancelled before any of its code runs.
        task.add_done_callback(lambda _: self._end_request(group, callers))

    async def _send_and_answer(
        self, group: Group[AsyncCaller], callers: Sequence[AsyncCaller]
    ) -> None:
        await send_batch(self._pool, callers)
        # The callers that just got their answers may call again before this task is done. Make
        # those calls wait, so that they share the next request.
        group.is_gathering = True
