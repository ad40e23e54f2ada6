"""
The Twisted reactor of an embedded server, which runs inside the application's loop (the host).

It keeps its own timers, and leaves the polling of its sockets to the host.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Protocol

from twisted.internet.posixbase import PosixReactorBase
from typing_extensions import override

from multipaxos.loop.timers import use_monotonic_clock
from multipaxos.system.clock import boot_seconds

RESCHEDULE_THRESHOLD_SECONDS = 0.0001
"""The host timer is not moved by less than this, because two clock readings always differ."""
_SOCKET_EVENTS = frozenset({"doRead", "doWrite", "connectionLost", "readConnectionLost"})


class TimerHandle(Protocol):
    """A call that is due later."""

    def cancel(self) -> None:
        """Cancel the call, unless it has been made."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostLoop:
    """
    The program's event loop, whose *reactor* watches sockets.

    *call_soon* is thread-safe. *call_later* does not depend on the wall clock.
    """

    reactor: Any
    call_soon: Callable[[Callable[[], object]], object]
    call_later: Callable[[float, Callable[[], object]], TimerHandle]


class GuestReactor(PosixReactorBase):
    """
    Gives a server in the *host* loop the same guarantees as the reactor of a dedicated process.

    Its timers use the monotonic time since boot, while Twisted's follow the wall clock. An
    exception in any callback triggers *on_exception*, because the server cannot be trusted then.
    """

    def __init__(self, host: HostLoop, clock: Callable[[], float] = boot_seconds) -> None:
        self.on_exception: Callable[[], None] = lambda: None
        self._host = host
        self._host_timer: TimerHandle | None = None
        """The timer in the host's loop for the earliest of this reactor's timers."""
        self._host_timer_at = inf
        self._is_iteration_scheduled = False
        """Whether the host has already been asked to run an iteration of this reactor."""
        self._is_initialized = False
        super().__init__()
        self._is_initialized = True
        use_monotonic_clock(self, clock)

    def call_later_unguarded(self, seconds: float, action: Callable[[], object]) -> Any:
        """Like callLater, for the program's own code: its exceptions do not concern the server."""
        call = super().callLater(seconds, action)
        self._schedule_iteration()
        return call

    # -- Twisted's interface -----------------------------------------------------------------------

    @override
    def callLater(self, delay: float, callable: Any, *args: Any, **kwargs: Any) -> Any:
        guarded = partial(self._call_guarded, callable, *args, **kwargs)
        return self.call_later_unguarded(delay, guarded)

    @override
    def callFromThread(self, f: Any, *args: Any, **kwargs: Any) -> None:
        self._host.call_soon(partial(self._call_guarded, f, *args, **kwargs))

    @override
    def addReader(self, reader: Any) -> None:
        self._host.reactor.addReader(_GuardedSocket(reader, self._call_guarded))

    @override
    def addWriter(self, writer: Any) -> None:
        self._host.reactor.addWriter(_GuardedSocket(writer, self._call_guarded))

    @override
    def removeReader(self, reader: Any) -> None:
        self._host.reactor.removeReader(_GuardedSocket(reader, self._call_guarded))

    @override
    def removeWriter(self, writer: Any) -> None:
        self._host.reactor.removeWriter(_GuardedSocket(writer, self._call_guarded))

    @override
    def addSystemEventTrigger(self, *args: Any, **kwargs: Any) -> Any:
        # The base class's constructor adds triggers for a shutdown that this reactor never has.
        if not self._is_initialized:
            return False
        return self._host.reactor.addSystemEventTrigger(*args, **kwargs)

    @override
    def installWaker(self) -> None:
        """Do nothing: the host wakes its own loop."""

    @override
    def _moveCallLaterSooner(self, delayedCall: Any) -> None:
        super()._moveCallLaterSooner(delayedCall)
        self._schedule_iteration()

    # -- internals ---------------------------------------------------------------------------------

    def _call_guarded(self, action: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        try:
            return action(*args, **kwargs)
        except Exception:  # noqa: BLE001 - on_exception reports it
            self.on_exception()
            return None

    def _schedule_iteration(self) -> None:
        seconds = self.timeout()
        if seconds is None or self._is_iteration_scheduled:
            return
        if seconds == 0:
            self._is_iteration_scheduled = True
            self._host.call_soon(self._run_iteration)
            return
        deadline = self.seconds() + seconds
        if deadline < self._host_timer_at - RESCHEDULE_THRESHOLD_SECONDS:
            if self._host_timer is not None:
                self._host_timer.cancel()
            self._host_timer = self._host.call_later(seconds, self._on_host_timer)
            self._host_timer_at = deadline

    def _on_host_timer(self) -> None:
        self._host_timer = None
        self._host_timer_at = inf
        self._run_iteration()

    def _run_iteration(self) -> None:
        # Timers that are set during this iteration are scheduled at its end.
        self._is_iteration_scheduled = True
        try:
            self.runUntilCurrent()
        finally:
            self._is_iteration_scheduled = False
            self._schedule_iteration()


@dataclass(frozen=True, slots=True)
class _GuardedSocket:
    """Wraps a socket to catch its callbacks' exceptions. Wrappers of the same socket are equal."""

    socket: Any
    guard: Callable[..., Any]

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self.socket, name)
        return partial(self.guard, attribute) if name in _SOCKET_EVENTS else attribute
