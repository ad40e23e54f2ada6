"""
Runs atomic functions for the blocking client.

Each call repeats a round of reading, running and committing, on its caller's thread. A round is a
coroutine shared with the asyncio client, which ``run_blocking`` runs without an event loop.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.errors import RefusedError
from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.call import AtomicCall
from multipaxos.objects.atomic.runner import AtomicRunner
from multipaxos.objects.store_protocol import AsyncStoreProtocol


class ThreadAtomicRunner(AtomicRunner):
    """After a conflict on a key, the threads that use that key run one at a time."""

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._lock = threading.Lock()
        self._queues: dict[str, deque[threading.Event]] = {}
        """The threads that want each contended key. Only the first may run."""

    @override
    def _call(self, start_call: Callable[[], AtomicCall]) -> Any:
        call = start_call()
        while not call.is_done:
            locked_keys = [key for key in call.read_set if key in self._queues]
            if locked_keys or (call.conflict_count and call.contended_keys):
                lock_key = min(locked_keys or call.contended_keys)
                with self._local_key_lock(lock_key, call):
                    while not call.is_done:
                        run_blocking(self._run_round([call]))
            else:
                run_blocking(self._run_round([call]))
        return call.result()

    @contextmanager
    def _local_key_lock(self, key: str, call: AtomicCall) -> Iterator[None]:
        granted = threading.Event()
        with self._lock:
            queue = self._queues.setdefault(key, deque())
            queue.append(granted)
            queue[0].set()
        try:
            if not granted.wait(call.commit_deadline - self._now()):
                reason = f"other threads were using {key!r} until the time was up"
                call.finish(RefusedError(f"the atomic function wrote nothing: {reason}"))
            yield
        finally:
            with self._lock:
                queue.remove(granted)
                if queue:
                    queue[0].set()
                else:
                    del self._queues[key]

    @override
    async def _sleep(self, seconds: float) -> None:
        threading.Event().wait(seconds)


class LooplessAtomicRunner(ThreadAtomicRunner):
    """Runs the calls of an asyncio store for the threads that have no event loop."""

    store: AsyncStoreProtocol

    @override
    async def _execute(self, command: Command, seconds: float) -> Outcome:
        return self.store._execute_from_thread(command, seconds)  # noqa: SLF001 - part of the store
