"""Atomic functions of an asyncio store. The waiting calls share each read and each commit."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import WRAPPER_ASSIGNMENTS, partial, update_wrapper, wraps
from itertools import islice
from types import MethodType
from typing import Any, Self

from typing_extensions import override

from multipaxos.client.atomic.call import Call
from multipaxos.client.atomic.runner import Runner

CALLS_MAX = 128
"""The most calls in one commit. Their runs block the event loop, and a lost race repeats them."""
HOLD_UP_SECONDS_MAX = 0.1
"""The longest time for which the pause of some calls holds up the worker's other calls."""

_FUNCTION_ATTRIBUTES = "__code__", "__defaults__", "__kwdefaults__"


class _AtomicFunction(partial[Any]):
    """
    An atomic function that ``inspect`` and web frameworks take for a coroutine function.

    A real one would not do, since a nested call must run at once. But they all look through a
    partial, and find a coroutine function in this one.
    """

    _atomic: Callable[..., Any]

    @classmethod
    def of(cls, atomic: Callable[..., Any]) -> Self:
        """Wrap *atomic*, which returns a coroutine unless the call is nested."""

        @wraps(atomic)
        async def awaited(*arguments: Any, **options: Any) -> Any:
            return await atomic(*arguments, **options)

        function = cls(awaited)
        # With a function's attributes, it is also recognized within a bound method.
        update_wrapper(function, awaited, (*WRAPPER_ASSIGNMENTS, *_FUNCTION_ATTRIBUTES))
        function._atomic = atomic
        return function

    @override
    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        return self._atomic(*arguments, **options)

    def __get__(self, instance: object, _owner: object = None) -> Callable[..., Any]:
        return self if instance is None else MethodType(self, instance)


class TaskRunner(Runner):
    """
    A task of its own works for the callers, so any of them can be cancelled.

    Twisted and the simulator replace the last three methods.
    """

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._calls: dict[Call, None] = {}
        """The calls that are left to the worker, oldest first."""
        self._worker: Any = None

    @override
    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return _AtomicFunction.of(super().wrap(function))

    @override
    def _is_atomic(self, function: Callable[..., Any]) -> bool:
        while not isinstance(function, _AtomicFunction):
            if not isinstance(function, partial | MethodType):
                return False
            function = function.func if isinstance(function, partial) else function.__func__
        return True

    @override
    async def _call(self, begin: Callable[[], Call]) -> Any:
        call = begin()
        try:
            if not (call.is_done or call.prefixes):
                await self._leave_to_worker(call)
            # A call that lists a dict goes on alone. Its read is slow, and the commit of others
            # could not check that no key was added.
            while call.prefixes and not call.is_done:
                await self._attempt([call])
        finally:
            call.give_up()
        return call.result()

    async def _leave_to_worker(self, call: Call) -> None:
        """Wait until *call* has ended, its time is up, or the worker has handed it back."""
        self._calls[call] = None
        while call in self._calls and not call.is_done and self._now() < call.deadline:
            signal = self._new_signal()
            call.wake = signal.set
            if self._worker is None or self._worker.done():
                self._worker = self._start(self._work)
            await self._wait(signal, call.deadline - self._now())

    async def _work(self) -> None:
        while calls := [*islice(self._calls, CALLS_MAX)]:
            # The calls that keep losing must not hold up those that use other keys.
            contested = {key for call in calls for key in call.keys_to_claim}
            quiet = [call for call in calls if contested.isdisjoint(call.keys)]
            racing = [call for call in calls if not contested.isdisjoint(call.keys)]
            await self._attempt(quiet)
            await self._attempt(racing)
            for call in calls:
                if call.is_done or call.prefixes:
                    del self._calls[call]
                    call.wake()
            await self._sleep(0)  # The callers that have their answers may call again.

    def _wake_callers(self, _worker: object) -> None:
        """Let the callers that still wait start another worker, as after a cancellation."""
        for call in self._calls:
            call.wake()

    @override
    async def _back_off(self, calls: Sequence[Call], seconds: float) -> None:
        pausing = set(calls)
        while seconds > 0:
            await self._sleep(min(seconds, HOLD_UP_SECONDS_MAX))
            seconds -= HOLD_UP_SECONDS_MAX
            if any(call not in pausing and not call.is_done for call in self._calls):
                return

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
        task = asyncio.create_task(work())
        task.add_done_callback(self._wake_callers)
        return task
