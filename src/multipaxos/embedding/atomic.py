"""
Runs atomic functions at a server that is embedded in the application.

The base class supports only asyncio. This subclass adds support for Twisted.
"""
# ruff: noqa: SLF001 - the runner uses the internals of ``store``, the embedded server's API object

from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from typing_extensions import override

from multipaxos.embedding.event_loop import EventLoop, LoopFuture
from multipaxos.objects.atomic.async_runner import AsyncAtomicRunner
from multipaxos.objects.atomic.call import AtomicCall
from multipaxos.objects.store_protocol import StoreProtocol


class _EmbeddedStore(StoreProtocol, Protocol):
    def _require_running(self) -> tuple[object, EventLoop]:
        """Return the server and its event loop. Raises NotRunningError."""


class EmbeddedAtomicRunner(AsyncAtomicRunner):
    """Waits and starts workers on the embedded server's event loop."""

    store: _EmbeddedStore
    _loop: EventLoop

    @override
    async def _call(self, start_call: Callable[[], AtomicCall]) -> Any:
        _, self._loop = self.store._require_running()
        return await super()._call(start_call)

    @override
    def _new_event(self) -> Any:
        if self._loop.is_twisted:
            return _TwistedEvent(loop=None)  # Without an asyncio loop, it wraps a Deferred.
        return super()._new_event()

    @override
    async def _wait(self, event: Any, seconds: float) -> None:
        if not self._loop.is_twisted:
            await super()._wait(event, seconds)
            return
        timer = self._loop.call_later(max(0, seconds), event.set)
        try:
            await event
        finally:
            if timer.active():
                timer.cancel()

    @override
    def _start_worker(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Any:
        if not self._loop.is_twisted:
            return super()._start_worker(work)
        finished: Future[object] = Future()
        self._loop.call_later(
            0, lambda: Deferred.fromCoroutine(work()).addBoth(finished.set_result)
        )
        return finished


class _TwistedEvent(LoopFuture[None]):
    def set(self) -> None:
        self.resolve(None)
