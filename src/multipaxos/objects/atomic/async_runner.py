"""
Runs atomic functions for the asyncio client.

Concurrent calls are batched into rounds: one read, an attempt of each call, and one commit.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from functools import WRAPPER_ASSIGNMENTS, partial, update_wrapper, wraps
from itertools import islice
from types import MethodType
from typing import Any, Self

from typing_extensions import override

from multipaxos.objects.atomic.call import AtomicCall
from multipaxos.objects.atomic.runner import CALLS_PER_COMMIT_MAX, AtomicRunner

_FUNCTION_ATTRIBUTES = "__code__", "__defaults__", "__kwdefaults__"


class _AtomicFunction(partial[Any]):
    """
    An atomic function that ``inspect`` and web frameworks take for a coroutine function.

    A real coroutine function would not do, since a nested call must run at once. But frameworks
    unwrap a partial, and this partial wraps a coroutine function.
    """

    _atomic: Callable[..., Any]

    @classmethod
    def wrap(cls, atomic: Callable[..., Any]) -> Self:
        """Wrap *atomic*, which returns a coroutine unless the call is nested."""

        @wraps(atomic)
        async def coroutine_function(*arguments: Any, **options: Any) -> Any:
            return await atomic(*arguments, **options)

        function = cls(coroutine_function)
        # With a function's attributes, it is also recognized within a bound method.
        update_wrapper(function, coroutine_function, (*WRAPPER_ASSIGNMENTS, *_FUNCTION_ATTRIBUTES))
        function._atomic = atomic
        return function

    @override
    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        return self._atomic(*arguments, **options)

    def __get__(self, instance: object, _owner: object = None) -> Callable[..., Any]:  # type: ignore[override, explicit-override, unused-ignore]
        return self if instance is None else MethodType(self, instance)


class AsyncAtomicRunner(AtomicRunner):
    """
    Runs the calls in a separate worker task, so that any caller can be cancelled.

    The subclasses for Twisted and for the simulator override the last three methods.
    """

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._calls: dict[AtomicCall, None] = {}
        """The calls that are left to the worker, oldest first."""
        self._worker: Any = None

    @override
    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return _AtomicFunction.wrap(super().wrap(function))

    @override
    def _is_atomic(self, function: Callable[..., Any]) -> bool:
        while not isinstance(function, _AtomicFunction):
            if not isinstance(function, partial | MethodType):
                return False
            function = function.func if isinstance(function, partial) else function.__func__
        return True

    @override
    async def _call(self, start_call: Callable[[], AtomicCall]) -> Any:
        call = start_call()
        try:
            if not (call.is_done or call.listings):
                await self._submit_to_worker(call)
            # A call that lists keys by prefix is not batched. Its read is slow, and a shared
            # commit could not check that no key was added.
            while call.listings and not call.is_done:
                await self._run_round([call])
        finally:
            call.give_up()
        return call.result()

    async def _submit_to_worker(self, call: AtomicCall) -> None:
        """Wait until *call* has ended, its time is up, or the worker has handed it back."""
        self._calls[call] = None
        while call in self._calls and not call.is_done and self._now() < call.deadline:
            event = self._new_event()
            call.wake = event.set
            if self._worker is None or self._worker.done():
                self._worker = self._start_worker(self._run_worker)
            await self._wait(event, call.deadline - self._now())

    async def _run_worker(self) -> None:
        while calls := [*islice(self._calls, CALLS_PER_COMMIT_MAX)]:
            # Calls that keep conflicting reserve their keys, which asks others to leave them alone.
            # Such calls must not delay the calls that use other keys.
            contended_keys = {key for call in calls for key in call.keys_to_reserve}
            uncontended_calls = [call for call in calls if contended_keys.isdisjoint(call.read_set)]
            contended_calls = [
                call for call in calls if not contended_keys.isdisjoint(call.read_set)
            ]
            await self._run_round(uncontended_calls)
            await self._run_round(contended_calls)
            for call in calls:
                if call.is_done or call.listings:
                    del self._calls[call]
                    call.wake()
            await self._sleep(0)  # The callers that have their answers may call again.

    def _wake_callers(self, _worker: object) -> None:
        """Let the callers that still wait start another worker, as after a cancellation."""
        for call in self._calls:
            call.wake()

    @override
    def _calls_left_to_workers(self) -> Iterable[AtomicCall]:
        return self._calls

    @override
    def _calls_behind(self, call: AtomicCall) -> Iterable[AtomicCall]:
        return self._calls if call in self._calls else ()

    @override
    async def _sleep(self, seconds: float) -> None:
        await self._wait(self._new_event(), seconds)

    def _new_event(self) -> Any:
        """Return an object whose method ``set`` ends a wait for it."""
        return asyncio.Event()

    async def _wait(self, event: Any, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(seconds, event.set)
        try:
            await event.wait()
        finally:
            timer.cancel()

    def _start_worker(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Any:
        """Start *work*, and return an object whose method ``done`` tells whether it has ended."""
        task = asyncio.create_task(work())
        task.add_done_callback(self._wake_callers)
        return task
