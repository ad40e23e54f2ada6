"""A Twisted reactor in virtual time, for tests that run servers in their own process."""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from queue import SimpleQueue
from typing import Any

from twisted.internet.base import DelayedCall
from twisted.internet.task import Clock
from typing_extensions import override


class VirtualReactor(Clock):
    """Keeps its calls in a heap: Twisted's clock would sort a thousand timeouts for each call."""

    def __init__(self) -> None:
        super().__init__()
        self.from_threads: SimpleQueue[Callable[[], object]] = SimpleQueue()
        """Calls from other threads wait here until the test takes them."""
        self._heap: list[tuple[float, int, Any]] = []
        self._numbers = count()

    @override
    def callLater(self, delay: float, callable: Any, *args: Any, **kw: Any) -> Any:
        due = self.rightNow + delay
        call = DelayedCall(due, callable, args, kw, lambda _: None, self._push, self.seconds)
        self._push(call)
        return call

    @override
    def getDelayedCalls(self) -> list[Any]:
        return [call for due, _, call in self._heap if call.active() and call.time == due]

    @override
    def advance(self, amount: float) -> None:
        self.rightNow += amount
        while self._heap and self._heap[0][0] <= self.rightNow:
            self.call_next()

    def call_next(self) -> None:
        """Advance to the next scheduled call, and run it unless it was cancelled or rescheduled."""
        due, _, call = heappop(self._heap)
        self.rightNow = max(self.rightNow, due)
        if not call.active() or call.time != due:
            return
        if call.delayed_time:
            call.activate_delay()
            self._push(call)
        else:
            call.called = 1
            call.func(*call.args, **call.kw)

    # ruff: disable[N802]
    def callFromThread(self, action: Callable[[], object]) -> None:
        """Queue *action* in :attr:`from_threads`."""
        self.from_threads.put(action)

    def addReader(self, _: object) -> None:
        """Do nothing: the test calls the reader."""

    removeReader = addReader  # noqa: N815
    # ruff: enable[N802]

    def _push(self, call: DelayedCall) -> None:
        heappush(self._heap, (call.time, next(self._numbers), call))
