"""Atomic functions of an embedded server, which may run under Twisted as well as asyncio."""
# ruff: noqa: SLF001 - the runner is a part of its store

from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from twisted.internet.defer import Deferred
from typing_extensions import override

from multipaxos.client.atomic.call import Call
from multipaxos.client.atomic.tasks import TaskRunner
from multipaxos.embedding.event_loop import EventLoop, Promise


class EmbeddedRunner(TaskRunner):
    """Waits on the event loop of the store's server."""

    _loop: EventLoop

    @override
    async def _call(self, begin: Callable[[], Call]) -> Any:
        _, self._loop = self.store._running()
        return await super()._call(begin)

    @override
    def _new_signal(self) -> Any:
        return _Signal(None) if self._loop.is_twisted else super()._new_signal()

    @override
    async def _wait(self, signal: Any, seconds: float) -> None:
        if not self._loop.is_twisted:
            await super()._wait(signal, seconds)
            return
        timer = self._loop.later(max(0, seconds), signal.set)
        try:
            await signal
        finally:
            if timer.active():
                timer.cancel()

    @override
    def _start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Any:
        if not self._loop.is_twisted:
            return super()._start(work)
        end: Future[object] = Future()
        self._loop.later(0, lambda: Deferred.fromCoroutine(work()).addBoth(end.set_result))
        return end


class _Signal(Promise[None]):
    def set(self) -> None:
        self.keep(None)
