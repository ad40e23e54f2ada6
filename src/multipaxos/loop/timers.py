"""Timers on Twisted's reactor that count the time since the machine booted, not the time of day."""

from collections.abc import Callable, Hashable
from math import inf
from typing import Any, TypeVar

from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.system.clock import boot_seconds

K = TypeVar("K", bound=Hashable)


class BootTimeClock:
    """
    Tells the time since the machine booted, and calls actions at deadlines.

    It is the :class:`~multipaxos.runtime.ports.Clock` that a server uses outside of simulations.

    Invariant (NeverEarly): an action never runs before its deadline, as measured by ``seconds()``.
    If the reactor's timer fires too early, the clock keeps waiting.
    """

    def __init__(self, reactor: Scheduler, *, seconds: Callable[[], float] = boot_seconds) -> None:
        """Set timers on *reactor*, and call the function *seconds* to read the time."""
        self.seconds = seconds
        self._reactor = reactor
        self._pending: dict[Hashable, tuple[float, Callable[[Any], None]]] = {}
        """The deadline and the action of each call, by its key."""
        self._alarm = Timeout()
        """The one timer on the reactor. It fires no later than the earliest deadline."""
        self._alarm_at = inf

    def call_at(self, deadline: float, action: Callable[[K], None], key: K) -> None:
        """Call ``action(key)`` at *deadline* or later. This replaces a pending call for *key*."""
        self._pending[key] = deadline, action
        # Reset the reactor's timer only if it would fire too late for this deadline. Leaving it
        # alone saves work, because nearly all calls are cancelled long before they are due.
        if deadline < self._alarm_at:
            self._set_alarm(deadline)

    def cancel(self, key: Hashable) -> None:
        """Cancel the call for *key*, if there is one."""
        self._pending.pop(key, None)

    def stop(self) -> None:
        """Cancel all calls, and leave nothing on the reactor."""
        self._pending.clear()
        self._set_alarm(inf)

    def _set_alarm(self, deadline: float) -> None:
        self._alarm.cancel()
        self._alarm_at = deadline
        if deadline < inf:
            self._alarm.set(self._reactor, max(0.0, deadline - self.seconds()), self._wake)

    def _wake(self) -> None:
        now = self.seconds()
        pending = self._pending
        # Each call is a pair of deadline and action. The earliest deadline runs first.
        due = [(key, call) for key, call in pending.items() if call[0] <= now]
        try:
            for key, call in sorted(due, key=lambda item: item[1][0]):
                # Skip a call that an earlier action in this loop has cancelled or replaced.
                if pending.get(key) is call:
                    _, action = pending.pop(key)
                    action(key)
        finally:
            self._set_alarm(min((deadline for deadline, _ in pending.values()), default=inf))


def use_monotonic_clock(reactor: Any, seconds: Callable[[], float] = boot_seconds) -> None:
    """
    Make *reactor* read the time from the function *seconds* instead of the wall clock.

    If the reactor used the wall clock, setting that clock back by an hour would delay every timer
    by an hour. Call this function before anything is scheduled on the reactor.

    We must not make this change to another program's reactor. That is why a server that is embedded
    in another program has a reactor of its own.
    """
    if reactor.getDelayedCalls():
        raise RuntimeError("make the clock before anything is scheduled on its reactor")
    # The reactor always reads the time through this attribute. Replacing it is the usual workaround
    # for Twisted's issue 2424 (programs misbehave when the system clock changes).
    reactor.seconds = seconds
