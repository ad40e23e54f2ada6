"""
Combine calls that several threads make at the same time into one shared request (a *batch*).

The rules for batching are in :mod:`multipaxos.client.coalescing`.
"""

import threading
from collections.abc import Sequence

from typing_extensions import override

from multipaxos.client.coalescing import ENDED, Answer, Caller, Coalescer, Group, send_batch
from multipaxos.machines.state_machine import Command


class ThreadCaller(Caller):
    """A thread that waits for its answer, or for its turn to send a batch of calls."""

    __slots__ = ("_news", "answer", "companions", "is_told")

    def __init__(self, command: Command, deadline: float) -> None:
        """Record the call, and acquire a lock so that :meth:`wait` blocks until it is released."""
        super().__init__(command, deadline)
        self.answer: Answer = None
        """The answer to its command; valid only once *is_told* is true."""
        self.is_told = False
        self.companions: Sequence[ThreadCaller] = ()
        """The callers whose commands this thread must send as one batch. It is one of them."""
        self._news = threading.Lock()
        """A lock used as a signal: it is released when there is an answer or a request to send."""
        self._news.acquire()

    @override
    def tell(self, answer: Answer) -> None:
        """Wake the thread, if it still waits."""
        if not self.is_told:
            self.answer, self.is_told = answer, True
            self._news.release()

    def let_send(self, companions: "Sequence[ThreadCaller]") -> None:
        """Wake the thread, so that it sends the commands of all *companions* in one request."""
        self.companions = companions
        self._news.release()

    def wait(self, seconds: float = -1) -> bool:
        """
        Wait at most *seconds* to be woken; return False on a timeout.

        The thread is woken when its answer has arrived, or when it must send a batch.
        """
        return self._news.acquire(timeout=seconds)


class ThreadCoalescer(Coalescer[ThreadCaller]):
    """Batches the calls of several threads. Each batch is sent by one of the waiting threads."""

    _caller_type = ThreadCaller

    @override
    def _is_solitary(self) -> bool:
        # The main thread never batches its calls. A signal such as Ctrl+C interrupts that thread,
        # and must not abort a request that carries other threads' calls.
        return threading.current_thread() is threading.main_thread()

    @override
    async def _wait(self, group: Group[ThreadCaller], caller: ThreadCaller) -> Answer:
        while not caller.wait(group.patience_seconds):
            with self._lock:
                is_waiting = caller in group.waiting
                if is_waiting:
                    # The requests in flight are taking too long. Send the oldest waiting calls now,
                    # even if that exceeds the limit on concurrent requests.
                    self._start_request(group)
            if not is_waiting:
                caller.wait()
                break
        if caller.companions:
            try:
                await send_batch(self._pool, caller.companions)
            finally:
                self._end_request(group, caller.companions)
        return caller.answer

    @override
    def _end_request(self, group: Group[ThreadCaller], callers: Sequence[Caller] = ()) -> None:
        for caller in callers:
            caller.tell(ENDED)
        with self._lock:
            group.under_way -= 1
            if group.waiting and group.may_send:
                self._start_request(group)

    def _start_request(self, group: Group[ThreadCaller]) -> None:
        """Let the oldest waiting thread send the next request."""
        callers = group.take()
        group.under_way += 1
        callers[0].let_send(callers)
