"""Atomic functions of an asyncio store. The waiting calls share each read and each commit."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from typing_extensions import override

from multipaxos.client.atomic.call import Call
from multipaxos.client.atomic.runner import Runner

CALLS_MAX = 128
"""The most calls in one commit. Their runs block the event loop, and a lost race repeats them."""


class TaskRunner(Runner):
    """
    A task of its own works for the callers, so any of them can be cancelled.

    Twisted and the simulator replace the last three methods.
    """

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._calls: list[Call] = []
        self._worker: Any = None

    @override
    async def _call(self, begin: Callable[[], Call]) -> Any:
        signal, call = self._new_signal(), begin()
        try:
            if not (call.is_done or call.prefixes):
                call.wake = signal.set
                self._calls.append(call)
                if self._worker is None or self._worker.done():
                    self._worker = self._start(self._work)
                await self._wait(signal, call.deadline - self._now())
            # A call that lists a dict goes on alone. Its read is slow, and the commit of others
            # could not check that no key was added.
            while call.prefixes and not call.is_done:
                await self._attempt([call])
        finally:
            call.give_up()
        return call.result()

    async def _work(self) -> None:
        while calls := self._calls[:CALLS_MAX]:
            # The calls that keep losing must not hold up those that use other keys.
            contested = {key for call in calls for key in call.keys_to_claim}
            quiet = [call for call in calls if contested.isdisjoint(call.keys)]
            racing = [call for call in calls if not contested.isdisjoint(call.keys)]
            await self._attempt(quiet)
            await self._attempt(racing)
            self._calls[: len(calls)] = [one for one in calls if not (one.is_done or one.prefixes)]
            for call in calls:
                if call.prefixes:
                    call.wake()
            await self._sleep(0)  # The callers that have their answers may call again.

    @override
    async def _sleep(self, seconds: float) -> None:
        await self._wait(self._new_signal(), seconds)

    def _new_signal(self) -> Any:
        """Return an object whose method ``set`` ends a wait for it."""
        return asyncio.Event()

    async def _wait(self, signal: Any, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(seconds, signal.set)
        try:
            await signal.wait()
        finally:
            timer.cancel()

    def _start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Any:
        """Start *work*, and return an object whose method ``done`` tells whether it has ended."""
        return asyncio.create_task(work())
