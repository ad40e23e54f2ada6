"""
Virtual time, and the drifting clocks of simulated servers.

*True time* is the simulator's own time, as opposed to a drifting clock's. A *stall* is a pause of a
server in the middle of handling an event.
"""

import itertools
import math
import operator
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from random import Random
from typing import Any, TypeAlias, TypeVar

from composable_paxos import PeerID

K = TypeVar("K", bound=Hashable)
Action: TypeAlias = Callable[[], None]


@dataclass(slots=True, eq=False)
class Planned:
    """A call of ``function(argument)`` that is scheduled in virtual time."""

    function: Callable[[Any], object]
    argument: Any
    cancelled: bool = False
    """Set this to keep the call from running."""


class TooManyStepsError(Exception):
    """A run has exceeded its limit on scheduled actions; the message gives the limit."""


class VirtualTime:
    """
    True time, in seconds since the run began; it moves from one planned action to the next.

    Invariant: no action runs before its time, and none is passed over.
    """

    def __init__(self) -> None:
        """Begin at zero, with nothing planned."""
        self.now = 0.0
        self.steps = 0
        self.steps_max = math.inf
        """How many scheduled actions may run in total. One more raises TooManyStepsError."""
        # A heap of the scheduled calls, ordered by time and then by the order of scheduling.
        self._planned: list[tuple[float, int, Planned]] = []
        self._numbers = itertools.count()

    def call_at(self, at: float, action: Action) -> Planned:
        """Plan *action* for the true time *at*; setting *cancelled* on the result cancels it."""
        return self.plan(at, Planned(operator.call, action))

    def plan(self, at: float, planned: Planned) -> Planned:
        """Schedule a call for the true time *at*, or for now if that time has passed."""
        now = self.now
        heappush(self._planned, (now if at < now else at, next(self._numbers), planned))  # noqa: FURB136 - max() is slow
        return planned

    def call_later(self, seconds: float, action: Action) -> Planned:
        """Schedule *action* for *seconds* from now."""
        return self.plan(self.now + seconds, Planned(operator.call, action))

    def step(self, limit: float = math.inf) -> bool:
        """Run the next planned action; return False if none is due by the true time *limit*."""
        planned = self._planned
        while planned and planned[0][0] <= limit:
            at, _, first = heappop(planned)
            if not first.cancelled:
                if self.steps >= self.steps_max:
                    raise TooManyStepsError(f"more than {self.steps_max:,} things happen")
                assert at >= self.now, "TimeGoesForward: planned in the past"
                self.now = at
                self.steps += 1
                first.function(first.argument)
                return True
        return False

    def pending(self) -> list[Planned]:
        """Return what is planned, in the order in which it will run."""
        return [planned for _, _, planned in sorted(self._planned) if not planned.cancelled]

    def run_until(self, end: float) -> None:
        """Run every action that is due by the true time *end*; then advance the time to *end*."""
        while self.step(end):
            pass
        self.now = max(self.now, end)


class Gate:
    """
    Passes a server's events through, or queues them while the server is paused.

    After a pause, external events such as messages run before timers, because a real process reads
    its sockets first. Within each of the two groups, events keep their order.
    """

    def __init__(self, perform: Callable[[Action], None] = lambda action: action()) -> None:
        """Begin unpaused. *perform* runs each event that is let through."""
        self.closed = False
        """Whether the server is paused, so that its events are queued."""
        self.perform = perform
        self._from_outside: deque[Action] = deque()
        self._timers: deque[Action] = deque()

    def run(self, action: Action) -> None:
        """Run *action*, an external event such as a message, now or when the pause ends."""
        if self.closed:
            self._from_outside.append(action)
        else:
            self.perform(action)

    def run_timer(self, action: Action) -> None:
        """Run *action*, a timer that is due, now or when the pause ends."""
        if self.closed:
            self._timers.append(action)
        else:
            self.perform(action)

    def prefer_newest(self, count: int) -> None:
        """
        Move the *count* newest external events to the front of the queue.

        A real process that resumes may read its sockets in any order.
        """
        self._from_outside.rotate(count)

    def open(self) -> None:
        """Run the queued events; any of them may close the gate again."""
        self.closed = False
        for waiting in (self._from_outside, self._timers):
            while waiting and not self.closed:
                self.perform(waiting.popleft())

    def forget(self) -> None:
        """Drop the queued events and end the pause, because the server has died."""
        self._from_outside.clear()
        self._timers.clear()
        self.closed = False


class SimulatedClock:
    """
    One server's clock: it has its own starting value, runs at its own *rate*, and never jumps.

    With a rate of 1.01, it advances by 101 seconds in 100 seconds of true time. Change the rate
    only through :meth:`set_rate`. The clock's timers fire through *gate*, which holds them back
    while the server is paused.
    """

    def __init__(
        self, time: VirtualTime, *, rate: float = 1.0, origin_seconds: float = 0.0, gate: Gate
    ) -> None:
        """Create a clock that shows *origin_seconds* at this moment."""
        self._time = time
        self.rate = rate
        self._gate = gate
        self._true_origin = time.now
        self._own_origin = origin_seconds
        self._calls: dict[int, tuple[float, Planned, Action]] = {}
        self.last_call = -1
        """The id of the call that was scheduled last. Calls are numbered from 0."""
        self._call_for: dict[Hashable, int] = {}
        self._stalls: list[tuple[int, Action]] = []
        self.in_event = False
        """
        Whether the server is handling an event. :meth:`stall_at_reading` counts the server's reads
        of this clock only while this is true.
        """

    def set_rate(self, rate: float) -> None:
        """Run at *rate* from now on, and reschedule pending calls to match."""
        self._own_origin = self.peek()
        self._true_origin = self._time.now
        self.rate = rate
        for call, (deadline, planned, action) in list(self._calls.items()):
            planned.cancelled = True
            self._plan(call, deadline, action)

    def peek(self) -> float:
        """Read the clock without triggering a stall. This is for checkers, not for the server."""
        return self._own_origin + (self._time.now - self._true_origin) * self.rate

    def true_time(self, reading: float) -> float:
        """Return the true time at which the clock shows *reading*, by its present rate."""
        return self._time.now + (reading - self.peek()) / self.rate

    def seconds(self) -> float:
        """Read the clock on behalf of the server."""
        if self._stalls and self.in_event:
            self._count_reading()
        return self._own_origin + (self._time.now - self._true_origin) * self.rate

    def stall_at_reading(self, count: int, stall: Action) -> None:
        """Run *stall* when the server reads this clock for the *count*-th time from now."""
        self._stalls.append((count, stall))

    def cancel_stalls(self) -> None:
        """Cancel the pending stalls that :meth:`stall_at_reading` has set up."""
        self._stalls.clear()

    def call_later(self, delay_seconds: float, action: Action) -> Action:
        """Call *action* in *delay_seconds* of this clock; return a function that cancels it."""
        self.last_call += 1
        self._plan(self.last_call, self.peek() + delay_seconds, action)
        return partial(self._cancel, self.last_call)

    def call_at(self, deadline: float, action: Callable[[K], None], key: K) -> None:
        """Schedule ``action(key)`` for *deadline*, and cancel any pending call for *key*."""
        self.cancel(key)
        now = self.seconds()
        call = self._call_for[key] = self.last_call = self.last_call + 1
        self._plan(call, now + (deadline - now), partial(action, key))

    def cancel(self, key: Hashable) -> None:
        """Cancel the call for *key*, if there is one."""
        if key in self._call_for:
            self._cancel(self._call_for.pop(key))

    def hurry(self, call: int) -> None:
        """Run the scheduled *call* now, ahead of its time."""
        _, planned, action = self._calls.pop(call)
        planned.cancelled = True
        self._gate.run_timer(action)

    def cancel_all(self) -> None:
        """Cancel all pending calls, because their process died."""
        for call in list(self._calls):
            self._cancel(call)

    def _plan(self, call: int, deadline: float, action: Action, at: float | None = None) -> None:
        if at is None:
            at = self.true_time(deadline)
        due = Planned(self._gate.run_timer, partial(self._due, call))
        self._calls[call] = (deadline, self._time.plan(at, due), action)

    def _due(self, call: int) -> None:
        # The call may have been cancelled while it was queued during a pause.
        if call not in self._calls:
            return
        deadline, _, action = self._calls[call]
        if self.peek() < deadline:
            # Rounding woke us slightly early. A timer must never fire early by its own clock.
            self._plan(call, deadline, action, math.nextafter(self._time.now, math.inf))
            return
        del self._calls[call]
        action()

    def _cancel(self, call: int) -> None:
        if call in self._calls:
            self._calls.pop(call)[1].cancelled = True

    def _count_reading(self) -> None:
        due = [stall for count, stall in self._stalls if count == 1]
        self._stalls = [(count - 1, stall) for count, stall in self._stalls if count > 1]
        for stall in due:
            stall()


def draw_rates(seed: int, uids: Sequence[PeerID], error: float) -> dict[PeerID, float]:
    """Return a random speed for each server's clock, 1 +/- *error*; empty if *error* is zero."""
    rng = Random(f"{seed}/rates")
    return {uid: 1.0 + rng.uniform(-error, error) for uid in uids} if error else {}
