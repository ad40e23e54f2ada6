"""Timers on the reactor that count boot time, not the time of day."""

from collections.abc import Callable
from functools import partial
from itertools import count
from math import inf
from typing import Any

from multipaxos.runtime.loop.reactor import DelayedCall, Scheduler
from multipaxos.system.clock import boot_seconds


class BootTimeClock:
    """
    The :class:`~multipaxos.runtime.ports.Clock` of a real server.

    Invariant (NeverEarly): an action runs only once *seconds* has reached its deadline. If the
    reactor wakes us too early, we keep waiting.
    """

    def __init__(self, reactor: Scheduler, *, seconds: Callable[[], float] = boot_seconds) -> None:
        """Take the time from *seconds* and let *reactor* wake us."""
        self.seconds = seconds
        self._reactor = reactor
        self._pending: dict[int, tuple[float, Callable[[], None]]] = {}
        self._numbers = count()
        self._alarm: DelayedCall | None = None
        self._alarm_at = inf

    def call_later(self, delay_seconds: float, action: Callable[[], None]) -> Callable[[], None]:
        """Call *action* in *delay_seconds* or later; return a function that cancels the call."""
        number, deadline = next(self._numbers), self.seconds() + delay_seconds
        self._pending[number] = deadline, action
        # Nearly all timers are cancelled long before they end. Those never reach the reactor.
        if deadline < self._alarm_at:
            self._set_alarm(deadline)
        return partial(self._pending.pop, number, None)  # type: ignore[return-value]

    def stop(self) -> None:
        """Cancel all calls, and leave nothing on the reactor."""
        self._pending.clear()
        self._set_alarm(inf)

    def _set_alarm(self, deadline: float) -> None:
        if self._alarm is not None and self._alarm.active():
            self._alarm.cancel()
        self._alarm_at = deadline
        if deadline < inf:
            self._alarm = self._reactor.callLater(max(0.0, deadline - self.seconds()), self._wake)

    def _wake(self) -> None:
        now, pending = self.seconds(), self._pending
        due = sorted((at, number) for number, (at, _) in pending.items() if at <= now)
        try:
            for _, number in due:
                if number in pending:
                    pending.pop(number)[1]()
        finally:
            self._set_alarm(min((at for at, _ in pending.values()), default=inf))


def make_count(reactor: Any, seconds: Callable[[], float] = boot_seconds) -> None:
    """
    Make *reactor* use *seconds* instead of the wall clock. Nothing may be scheduled on it yet.

    Otherwise, setting the wall clock back by an hour would delay every timer by an hour. An
    embedding program's reactor is not ours to change, so an embedded server has one of its own.
    """
    if reactor.getDelayedCalls():
        raise RuntimeError("make the clock before anything is scheduled on its reactor")
    # The reactor always reads the time through this attribute. Replacing it is the usual workaround
    # for Twisted's issue 2424 (programs misbehave when the system clock changes).
    reactor.seconds = seconds
