"""
The real clock: boot time from the operating system, scheduling from the reactor.

Boot time cannot be set, and keeps running while the machine is suspended.
"""

import secrets
import sys
import time
from collections.abc import Callable
from functools import partial
from itertools import count
from math import inf
from pathlib import Path
from typing import Any

from multipaxos.runtime.reactor import DelayedCall, Scheduler


def choose_clock(platform: str) -> int:
    """
    Return the clock of *platform* that keeps running while the machine is suspended.

    The peers see a lease expire while its holder is suspended, so the holder must count that time
    too. On Linux, CLOCK_BOOTTIME does, and neither monotonic clock does. On macOS,
    CLOCK_MONOTONIC_RAW does, and the clock behind ``time.monotonic`` does not. Other platforms have
    only the monotonic clock.
    """
    name = "CLOCK_MONOTONIC_RAW" if platform == "darwin" else "CLOCK_BOOTTIME"
    clock: int = getattr(time, name, time.CLOCK_MONOTONIC)
    return clock


boot_seconds: Callable[[], float] = (
    partial(time.clock_gettime, choose_clock(sys.platform))
    if hasattr(time, "clock_gettime")
    else time.monotonic  # For clients on Windows, where this clock counts suspended time.
)
"""Return the seconds since boot, or since some other fixed moment."""


def wall_milliseconds() -> int:
    """Return the wall-clock time since 1970. It can jump, even backwards."""
    return time.time_ns() // 1_000_000


def clock_name() -> str:
    """
    Identify the clock behind :func:`boot_seconds`; readings with the same name are comparable.

    On Linux the name is the boot id plus the time namespace, which offsets the clock. Elsewhere we
    cannot tell whether two processes share a clock, so each gets a random name.
    """
    try:
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        return f"{boot_id} {Path('/proc/self/ns/time').readlink()}"
    except OSError:
        return f"process {secrets.token_hex(16)}"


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
        return partial(self._cancel, number)

    def _cancel(self, number: int) -> None:
        self._pending.pop(number, None)
        if not self._pending:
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

    Otherwise, setting the wall clock back by an hour would delay every timer by an hour. Use this
    only in a dedicated server process: an embedding program's reactor is not ours to change.
    """
    if reactor.getDelayedCalls():
        raise RuntimeError("make the clock before anything is scheduled on its reactor")
    # The reactor always reads the time through this attribute. Replacing it is the usual workaround
    # for Twisted's issue 2424 (programs misbehave when the system clock changes).
    reactor.seconds = seconds
