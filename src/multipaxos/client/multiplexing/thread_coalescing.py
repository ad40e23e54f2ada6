"""
Combines calls that several threads make at the same time into one shared request (a *batch*).

The rules for batching are in :mod:`multipaxos.client.multiplexing.coalescing`.
"""

import threading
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


class ThreadQueuedCall(QueuedCall):
    """A thread that waits for its answer, or for its turn to send a batch of calls."""

    __slots__ = ("_wakeup", "answer", "batch_to_send", "has_answer")

    def __init__(self, command: Command, deadline: float) -> None:
        super().__init__(command, deadline)
        self.answer: CallResult = None
        """The answer to its command; valid only once *has_answer* is true."""
        self.has_answer = False
        self.batch_to_send: Sequence[ThreadQueuedCall] = ()
        """The callers whose commands this thread must send as one batch. It is one of them."""
        self._wakeup = threading.Lock()
        """A lock used as a signal: it is released when there is an answer or a request to send."""
        self._wakeup.acquire()

    @override
    def deliver(self, answer: CallResult) -> None:
        """Wake the thread, if it still waits."""
        if not self.has_answer:
            self.answer = answer
            self.has_answer = True
            self._wakeup.release()

    def assign_batch(self, batch: "Sequence[ThreadQueuedCall]") -> None:
        """Wake the thread, so that it sends the commands of *batch* in one request."""
        self.batch_to_send = batch
        self._wakeup.release()

    def wait(self, seconds: float = -1) -> bool:
        """
        Wait at most *seconds* to be woken; return False on a timeout.

        The thread is woken when its answer has arrived, or when it must send a batch.
        """
        return self._wakeup.acquire(timeout=seconds)


class ThreadCoalescer(CallCoalescer[ThreadQueuedCall]):
    """Batches the calls of several threads. Each batch is sent by one of the waiting threads."""

    _call_type = ThreadQueuedCall

    @override
    def _is_interruptible(self) -> bool:
        # A signal such as Ctrl+C interrupts the main thread at any point. It must not abort a
        # request that carries other threads' calls, nor leave a place in a send window taken.
        return threading.current_thread() is threading.main_thread()

    @override
    async def _wait(
        self, queue: BatchQueue[ThreadQueuedCall], call: ThreadQueuedCall
    ) -> CallResult:
        while not call.wait(queue.wait_seconds_max):
            with self._lock:
                is_waiting = call in queue.waiting
                if is_waiting:
                    # The requests in flight are taking too long. Send the oldest waiting calls now,
                    # even if that exceeds the limit on concurrent requests.
                    self._start_request(queue)
            if not is_waiting:
                call.wait()
                break
        if call.batch_to_send:
            try:
                await self._send_batch(queue, call.batch_to_send)
            finally:
                self._end_request(queue, call.batch_to_send)
        return call.answer

    @override
    def _end_request(
        self, queue: BatchQueue[ThreadQueuedCall], calls: Sequence[QueuedCall] = ()
    ) -> None:
        for call in calls:
            call.deliver(INTERRUPTED)  # Calls that already have an answer ignore this.
        with self._lock:
            queue.in_flight -= 1
            if queue.waiting and queue.may_send:
                self._start_request(queue)

    def _start_request(self, queue: BatchQueue[ThreadQueuedCall]) -> None:
        """Let the oldest waiting thread send the next request."""
        calls = queue.pop_batch()
        queue.in_flight += 1
        calls[0].assign_batch(calls)
