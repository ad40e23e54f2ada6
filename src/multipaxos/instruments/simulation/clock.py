"""Virtual time, and the drifting clocks of simulated servers."""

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

EPOCH_MICROSECONDS = 10**15
"""The time of day when a run begins."""


@dataclass(slots=True, eq=False)
class ScheduledCall:
    """A call of ``function(argument)`` that is scheduled in virtual time."""

    function: Callable[[Any], object]
    argument: Any
    cancelled: bool = False
    """Set this to keep the call from running."""


class TooManyStepsError(Exception):
    """A run has exceeded its limit on scheduled actions; the message gives the limit."""


class VirtualTime:
    """
    The simulator's time, in seconds since the run began. It jumps from one action to the next.

    Invariant: no action runs before its time, and none is skipped.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.steps = 0
        self.steps_max = math.inf
        """How many scheduled actions may run in total. One more raises TooManyStepsError."""
        # A heap of the scheduled calls, ordered by time and then by the order of scheduling.
        self._heap: list[tuple[float, int, ScheduledCall]] = []
        self._sequence_numbers = itertools.count()

    def call_at(self, at: float, action: Action) -> ScheduledCall:
        """Schedule *action* for the time *at*; setting *cancelled* on the result cancels it."""
        return self.schedule(at, ScheduledCall(operator.call, action))

    def schedule(self, at: float, scheduled: ScheduledCall) -> ScheduledCall:
        """Schedule a call for the virtual time *at*, or for now if that time has passed."""
        now = self.now
        if at < now:  # noqa: PLR1730 - max() is slow
            at = now
        heappush(self._heap, (at, next(self._sequence_numbers), scheduled))
        return scheduled

    def call_later(self, seconds: float, action: Action) -> ScheduledCall:
        """Schedule *action* for *seconds* from now."""
        return self.schedule(self.now + seconds, ScheduledCall(operator.call, action))

    def step(self, limit: float = math.inf) -> bool:
        """Run the next scheduled action; return False if none is due by the time *limit*."""
        heap = self._heap
        while heap and heap[0][0] <= limit:
            at, _, scheduled = heappop(heap)
            if not scheduled.cancelled:
                if self.steps >= self.steps_max:
                    raise TooManyStepsError(f"more than {self.steps_max:,} things happen")
                assert at >= self.now, "TimeGoesForward: scheduled in the past"
                self.now = at
                self.steps += 1
                scheduled.function(scheduled.argument)
                return True
        return False

    def pending(self) -> list[ScheduledCall]:
        """Return the scheduled calls, in the order in which they will run."""
        return [scheduled for _, _, scheduled in sorted(self._heap) if not scheduled.cancelled]

    def run_until(self, end: float) -> None:
        """Run every action that is due by the time *end*; then advance the time to *end*."""
        while self.step(end):
            pass
        self.now = max(self.now, end)


class PauseGate:
    """
    Passes a server's events through, or queues them while the server is paused.

    After a pause, external events such as messages run before timers, because a real process reads
    its sockets first. Within each of the two groups, events keep their order.
    """

    def __init__(self, perform: Callable[[Action], None] = lambda action: action()) -> None:
        """Begin unpaused. *perform* runs each event that is let through."""
        self.is_paused = False
        """Whether the server is paused, so that its events are queued."""
        self.perform = perform
        self._external_events: deque[Action] = deque()
        self._timers: deque[Action] = deque()

    def run(self, action: Action) -> None:
        """Run *action*, an external event such as a message, now or when the pause ends."""
        if self.is_paused:
            self._external_events.append(action)
        else:
            self.perform(action)

    def run_timer(self, action: Action) -> None:
        """Run *action*, a timer that is due, now or when the pause ends."""
        if self.is_paused:
            self._timers.append(action)
        else:
            self.perform(action)

    def move_newest_to_front(self, count: int) -> None:
        """
        Move the *count* newest external events to the front of the queue.

        A real process that resumes may read its sockets in any order.
        """
        self._external_events.rotate(count)

    def resume(self) -> None:
        """Run the queued events; any of them may pause the server again."""
        self.is_paused = False
        for queue in (self._external_events, self._timers):
            while queue and not self.is_paused:
                self.perform(queue.popleft())

    def reset(self) -> None:
        """Drop the queued events and end the pause, because the server has died."""
        self._external_events.clear()
        self._timers.clear()
        self.is_paused = False


class SimulatedClock:
    """
    One server's clock: it has its own starting value, runs at its own *rate*, and never jumps.

    With a rate of 1.01, it advances by 101 seconds in 100 seconds of virtual time. Change the rate
    only through :meth:`set_rate`. The clock's timers fire through *gate*, which holds them back
    while the server is paused.
    """

    def __init__(
        self, time: VirtualTime, *, rate: float = 1.0, origin_seconds: float = 0.0, gate: PauseGate
    ) -> None:
        """Create a clock that shows *origin_seconds* at this moment."""
        self._time = time
        self.rate = rate
        self.wall_error_seconds = 0.0
        """How far the server's time of day is ahead. Unlike this clock, it can jump."""
        self._gate = gate
        self._virtual_origin = time.now
        self._local_origin = origin_seconds
        self._calls: dict[int, tuple[float, ScheduledCall, Action]] = {}
        self.last_call_id = -1
        """The id of the call that was scheduled last. Calls are numbered from 0."""
        self._call_id_by_key: dict[Hashable, int] = {}
        self._stalls: list[tuple[int, Action]] = []
        self.is_handling_event = False
        """
        Whether the server is handling an event. :meth:`stall_at_reading` counts the server's reads
        of this clock only while this is true.
        """

    def set_rate(self, rate: float) -> None:
        """Run at *rate* from now on, and reschedule pending calls to match."""
        self._local_origin = self.peek()
        self._virtual_origin = self._time.now
        self.rate = rate
        for call_id, (deadline, scheduled, action) in list(self._calls.items()):
            scheduled.cancelled = True
            self._schedule(call_id, deadline, action)

    def peek(self) -> float:
        """Read the clock without triggering a stall. This is for checkers, not for the server."""
        return self._local_origin + (self._time.now - self._virtual_origin) * self.rate

    def wall_microseconds(self) -> int:
        """Return the server's time of day."""
        return EPOCH_MICROSECONDS + round(1e6 * (self._time.now + self.wall_error_seconds))

    def to_virtual_time(self, reading: float) -> float:
        """Return the virtual time at which the clock shows *reading*, by its present rate."""
        return self._time.now + (reading - self.peek()) / self.rate

    def seconds(self) -> float:
        """Read the clock on behalf of the server."""
        if self._stalls and self.is_handling_event:
            self._count_reading()
        return self._local_origin + (self._time.now - self._virtual_origin) * self.rate

    def stall_at_reading(self, count: int, stall: Action) -> None:
        """Run *stall* when the server reads this clock for the *count*-th time from now."""
        self._stalls.append((count, stall))

    def cancel_stalls(self) -> None:
        """Cancel the pending stalls that :meth:`stall_at_reading` has set up."""
        self._stalls.clear()

    def call_later(self, delay_seconds: float, action: Action) -> Action:
        """Call *action* in *delay_seconds* of this clock; return a function that cancels it."""
        self.last_call_id += 1
        self._schedule(self.last_call_id, self.peek() + delay_seconds, action)
        return partial(self._cancel, self.last_call_id)

    def call_at(self, deadline: float, action: Callable[[K], None], key: K) -> None:
        """Schedule ``action(key)`` for *deadline*, and cancel any pending call for *key*."""
        self.cancel(key)
        now = self.seconds()
        self.last_call_id += 1
        call_id = self.last_call_id
        self._call_id_by_key[key] = call_id
        self._schedule(call_id, now + (deadline - now), partial(action, key))

    def cancel(self, key: Hashable) -> None:
        """Cancel the call for *key*, if there is one."""
        if key in self._call_id_by_key:
            self._cancel(self._call_id_by_key.pop(key))

    def fire_now(self, call_id: int) -> None:
        """Run the scheduled *call_id* now, ahead of its time."""
        _, scheduled, action = self._calls.pop(call_id)
        scheduled.cancelled = True
        self._gate.run_timer(action)

    def cancel_all(self) -> None:
        """Cancel all pending calls, because their process died."""
        for call_id in list(self._calls):
            self._cancel(call_id)

    def _schedule(
        self, call_id: int, deadline: float, action: Action, at: float | None = None
    ) -> None:
        if at is None:
            at = self.to_virtual_time(deadline)
        due = ScheduledCall(self._gate.run_timer, partial(self._fire_if_due, call_id))
        self._calls[call_id] = (deadline, self._time.schedule(at, due), action)

    def _fire_if_due(self, call_id: int) -> None:
        # The call may have been cancelled while it was queued during a pause.
        if call_id not in self._calls:
            return
        deadline, _, action = self._calls[call_id]
        if self.peek() < deadline:
            # Rounding woke us slightly early. A timer must never fire early by its own clock.
            self._schedule(call_id, deadline, action, math.nextafter(self._time.now, math.inf))
            return
        del self._calls[call_id]
        action()

    def _cancel(self, call_id: int) -> None:
        if call_id in self._calls:
            _, scheduled, _ = self._calls.pop(call_id)
            scheduled.cancelled = True

    def _count_reading(self) -> None:
        due = [stall for count, stall in self._stalls if count == 1]
        self._stalls = [(count - 1, stall) for count, stall in self._stalls if count > 1]
        for stall in due:
            stall()


def random_clock_rates(seed: int, uids: Sequence[PeerID], drift_max: float) -> dict[PeerID, float]:
    """Return a random rate of 1 +/- *drift_max* for each server; empty if there is no drift."""
    if not drift_max:
        return {}
    rng = Random(f"{seed}/rates")
    return {uid: 1.0 + rng.uniform(-drift_max, drift_max) for uid in uids}
