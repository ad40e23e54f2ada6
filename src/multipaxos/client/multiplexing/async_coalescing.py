"""
Combines calls that several asyncio tasks make at the same time into one request (a *batch*).

The rules for batching are in :mod:`multipaxos.client.multiplexing.coalescing`.
"""

import asyncio
from collections.abc import Sequence

from typing_extensions import override

from multipaxos.client.multiplexing.coalescing import (
    INTERRUPTED,
    BatchQueue,
    CallCoalescer,
    CallResult,
    QueuedCall,
)
from multipaxos.machines.state_machine import Command


class AsyncQueuedCall(QueuedCall):
    """An asyncio task that waits for the answer to its command."""

    __slots__ = ("answer",)

    def __init__(self, command: Command, deadline: float) -> None:
        super().__init__(command, deadline)
        self.answer: asyncio.Future[CallResult] = asyncio.get_running_loop().create_future()

    @override
    def deliver(self, answer: CallResult) -> None:
        """Wake the task, if it still waits."""
        if not self.answer.done():
            self.answer.set_result(answer)


class AsyncCoalescer(CallCoalescer[AsyncQueuedCall]):
    """Combines concurrent calls into batches, and starts an asyncio task to send each batch."""

    _call_type = AsyncQueuedCall

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._sending_tasks: set[asyncio.Task[None]] = set()
        """
        The tasks that are sending requests. This set keeps them from being garbage collected,
        because the event loop holds only weak references to tasks.
        """

    @override
    async def _wait(self, queue: BatchQueue[AsyncQueuedCall], call: AsyncQueuedCall) -> CallResult:
        if len(queue.waiting) == 1:
            self._start_flush_timer(queue)
        try:
            return await call.answer
        finally:
            call.is_abandoned = True

    @override
    def _end_request(
        self, queue: BatchQueue[AsyncQueuedCall], calls: Sequence[QueuedCall] = ()
    ) -> None:
        for call in calls:
            call.deliver(INTERRUPTED)  # This affects only the calls that have no answer yet.
        queue.in_flight -= 1
        queue.defers_new_calls = False
        while queue.may_send and (calls := queue.pop_batch()):
            self._start_request(queue, calls)
        if queue.waiting:
            self._start_flush_timer(queue)

    def _start_flush_timer(self, queue: BatchQueue[AsyncQueuedCall]) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(queue.wait_seconds_max, self._send_if_overdue, queue, queue.waiting[0])

    def _send_if_overdue(self, queue: BatchQueue[AsyncQueuedCall], oldest: AsyncQueuedCall) -> None:
        """Send all queued calls now if *oldest* is still queued: it has waited long enough."""
        if queue.waiting and queue.waiting[0] is oldest:
            while calls := queue.pop_batch():
                self._start_request(queue, calls)

    def _start_request(
        self, queue: BatchQueue[AsyncQueuedCall], calls: Sequence[AsyncQueuedCall]
    ) -> None:
        queue.in_flight += 1
        task = asyncio.get_running_loop().create_task(self._send_and_answer(queue, calls))
        self._sending_tasks.add(task)
        task.add_done_callback(self._sending_tasks.discard)
        # End the request in a callback, not in the task's own code, because the task may be
        # cancelled before any of its code runs.
        task.add_done_callback(lambda _: self._end_request(queue, calls))

    async def _send_and_answer(
        self, queue: BatchQueue[AsyncQueuedCall], calls: Sequence[AsyncQueuedCall]
    ) -> None:
        await self._send_batch(queue, calls)
        # The callers that just got their answers may call again before this task is done. Make
        # those calls wait, so that they share the next request.
        queue.defers_new_calls = True
