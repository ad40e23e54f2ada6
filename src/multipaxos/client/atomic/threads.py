"""Atomic functions of a blocking store. Each call runs and commits on its caller's thread."""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from typing_extensions import override

from multipaxos.client.atomic.call import Call
from multipaxos.client.atomic.runner import Runner
from multipaxos.client.errors import RefusedError
from multipaxos.client.shell import finish


class ThreadRunner(Runner):
    """Once a thread has lost a race for a key, the threads that use that key take turns."""

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._lock = threading.Lock()
        self._queues: dict[str, deque[threading.Event]] = {}
        """The threads that want each contested key. It is the turn of the first."""

    @override
    def _call(self, begin: Callable[[], Call]) -> Any:
        call = begin()
        while not call.is_done:
            busy = [key for key in call.keys if key in self._queues]
            if busy or (call.losses and call.contested):
                with self._turn(min(busy or call.contested), call):
                    while not call.is_done:
                        finish(self._attempt([call]))
            else:
                finish(self._attempt([call]))
        return call.result()

    @contextmanager
    def _turn(self, key: str, call: Call) -> Iterator[None]:
        turn = threading.Event()
        with self._lock:
            queue = self._queues.setdefault(key, deque())
            queue.append(turn)
            queue[0].set()
        try:
            if not turn.wait(call.commit_by - self._now()):
                said = f"other threads were using {key!r} until the time was up"
                call.finish(RefusedError(f"the atomic function wrote nothing: {said}"))
            yield
        finally:
            with self._lock:
                queue.remove(turn)
                if queue:
                    queue[0].set()
                else:
                    del self._queues[key]

    @override
    async def _sleep(self, seconds: float) -> None:
        threading.Event().wait(seconds)
