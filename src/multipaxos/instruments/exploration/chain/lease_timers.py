"""
Time in the model checker, as a partial order: which lease timers run, and which must expire first.

A master times its leases with two timers in turn, LEASE_LEFT and LEASE_RIGHT. Each follower waits
out a lease with its FOREIGN_LEASE timer. Any timer may fire at any moment, with one exception that
bounded clock error guarantees: a follower's wait, if long enough, outlasts a lease timer that
started before it. The model derives this order from the timers that the servers really set.

Expiry is not a separate event. It happens at the last possible moment: when the master checks its
clock, when its timer fires, or when a follower's wait ends that must outlast it. That is the worst
case, because the master relies on its lease for longest.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from functools import cache
from typing import NamedTuple, TypeAlias

from multipaxos.chain.effects import Timer
from multipaxos.instruments.exploration.state_keys import Numbering

OWN_LEASE_TIMERS = (Timer.LEASE_LEFT, Timer.LEASE_RIGHT)
LEASE_TIMERS = frozenset({*OWN_LEASE_TIMERS, Timer.FOREIGN_LEASE})

ROUNDING_SECONDS = 1e-9

NO_TIMER_RUNS = 0
"""The number of the initial timer state."""


class TimerState(NamedTuple):
    """
    The running lease timers: *running* has a bit for each, and *seconds* holds their durations.

    *must_expire_first* has, for each server, the lease timers that its wait as a follower outlasts.
    """

    running: int
    must_expire_first: tuple[int, ...]
    seconds: tuple[float, ...]


class TimerAction(Enum):
    """What happens to a timer."""

    SET = "set"
    CANCELLED = "cancelled"
    FIRED = "fired"


class TimerChange(NamedTuple):
    """A change of a *timer*, with its duration in *seconds* if it was set."""

    timer: Timer
    action: TimerAction
    seconds: float = 0.0


TimerUpdate: TypeAlias = tuple[int, tuple[TimerChange, ...]]
"""A server's index, and the changes that one event makes to its lease timers, in order."""


def timer_bit(server: int, lease_timer: Timer) -> int:
    """Return the bit of the *server*'s *lease_timer*."""
    return 1 << (len(OWN_LEASE_TIMERS) * server + OWN_LEASE_TIMERS.index(lease_timer))


def servers_with_timers(timers: int) -> list[int]:
    """Return the index of each server that has a lease timer in the bit set *timers*."""
    positions = (position for position in range(timers.bit_length()) if timers >> position & 1)
    return sorted({position // len(OWN_LEASE_TIMERS) for position in positions})


def timer_change(timer: Timer, seconds: float | None) -> TimerChange:
    """Return the change that sets *timer* to *seconds*, or cancels it (None)."""
    if seconds is None:
        return TimerChange(timer, TimerAction.CANCELLED)
    return TimerChange(timer, TimerAction.SET, seconds)


class LeaseTimerModel:
    """The clocks of all *servers*, each within *rate_error* of true time."""

    def __init__(self, servers: int, *, rate_error: float) -> None:
        self._slowest_to_fastest = (1 - rate_error) / (1 + rate_error)
        idle = TimerState(0, (0,) * servers, (0.0,) * (len(OWN_LEASE_TIMERS) * servers))
        self._states = Numbering(idle)
        """The known timer states, by number."""
        self._updates = Numbering[TimerUpdate]((0, ()))
        """The known updates, by number. Update 0 changes nothing."""
        self.next_state = cache(self._next_state)

    def running(self, state: int) -> int:
        """Return the bit set of the lease timers that run in *state*."""
        return self._states.by_number[state].running

    def update_number(self, server: int, changes: Iterable[TimerChange]) -> int:
        """Return the number of the update that consists of *changes* at *server*."""
        relevant = tuple(change for change in changes if change.timer in LEASE_TIMERS)
        return self._updates[server, relevant] if relevant else 0

    def _next_state(self, state: int, update: int) -> int:
        """Return the number of the timer state after *update*."""
        updated = self._apply_update(self._states.by_number[state], self._updates.by_number[update])
        return self._states[updated]

    def _apply_update(self, state: TimerState, update: TimerUpdate) -> TimerState:
        running = state.running
        must_expire_first = list(state.must_expire_first)
        durations = list(state.seconds)
        server, changes = update
        for timer, action, seconds in changes:
            if timer is not Timer.FOREIGN_LEASE:
                bit = timer_bit(server, timer)
                durations[bit.bit_length() - 1] = seconds
                # A follower's earlier wait need not outlast a restarted lease timer.
                must_expire_first = [mask & ~bit for mask in must_expire_first]
                if action is TimerAction.SET:
                    running |= bit
                else:
                    running &= ~bit
                continue
            if action is TimerAction.FIRED:
                running &= ~must_expire_first[server]
            if action is TimerAction.SET:
                outlasted = self._timers_expiring_within(durations, seconds)
                must_expire_first[server] = running & outlasted
            else:
                must_expire_first[server] = 0
        # Clear what is known about stopped timers, so that equivalent states are equal.
        must_expire_first = [mask & running for mask in must_expire_first]
        for index in range(len(durations)):
            if not running >> index & 1:
                durations[index] = 0.0
        return TimerState(running, tuple(must_expire_first), tuple(durations))

    def _timers_expiring_within(self, durations: Sequence[float], seconds: float) -> int:
        """Return the lease timers that surely run out within *seconds* on any other clock."""
        longest = seconds * self._slowest_to_fastest + ROUNDING_SECONDS
        return sum(1 << index for index, duration in enumerate(durations) if duration <= longest)
