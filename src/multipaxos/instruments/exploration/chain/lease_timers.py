"""
Time as a partial order: which lease timers still run, and which must end before which.

A master times its lease with a lease timer. The other servers time their respect for that lease.
Any timer may fire at any moment, with one exception that bounded clock error guarantees: a respect
that is long enough outlasts a lease timer that started before it.
The model derives this from the timers that the servers really set.

Running out is no separate event. It happens at the last possible moment: when the master checks its
clock, when its timer fires, or when a respect ends that must outlast it. That is the worst case,
because the master trusts its lease for longest.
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


class TimerState(NamedTuple):
    """
    The running lease timers: *running* has a bit for each, and *seconds* holds their durations.

    *must_expire_first* has, for each server, the lease timers that its respect outlasts.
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
"""A server's position, and the changes that one event makes to its lease timers, in order."""


def timer_bit(server: int, lease_timer: Timer) -> int:
    """Return the bit of the *server*'s *lease_timer*."""
    return 1 << (2 * server + OWN_LEASE_TIMERS.index(lease_timer))


def timer_change(timer: Timer, seconds: float | None) -> TimerChange:
    """Return the change that sets *timer* to *seconds*, or cancels it (None)."""
    if seconds is None:
        return TimerChange(timer, TimerAction.CANCELLED)
    return TimerChange(timer, TimerAction.SET, seconds)


class LeaseTimerModel:
    """The clocks of all *servers*, each within *rate_error* of true time."""

    def __init__(self, servers: int, *, rate_error: float) -> None:
        """Begin with no lease timer running."""
        self._slowest_to_fastest = (1 - rate_error) / (1 + rate_error)
        idle = TimerState(0, (0,) * servers, (0.0,) * (len(OWN_LEASE_TIMERS) * servers))
        self._states = Numbering(idle)
        """The known readings of the clocks, by number. In reading 0, no timer runs."""
        self._updates = Numbering[TimerUpdate]((0, ()))
        """The known moves, by number. Move 0 changes nothing."""
        self.next_state = cache(self._next_state)
        """Returns the reading that follows a move, from a cache."""

    def running(self, state: int) -> int:
        """Return the bit set of the lease timers that run in *state*."""
        return self._states.by_number[state].running

    def update_number(self, server: int, changes: Iterable[TimerChange]) -> int:
        """Return the number of the move that consists of *changes* at *server*."""
        relevant = tuple(change for change in changes if change.timer in LEASE_TIMERS)
        return self._updates[server, relevant] if relevant else 0

    def _next_state(self, state: int, update: int) -> int:
        """Return the number of the reading after *update*."""
        return self._states[
            self._apply_update(self._states.by_number[state], self._updates.by_number[update])
        ]

    def _apply_update(self, state: TimerState, update: TimerUpdate) -> TimerState:
        running, must_expire_first, durations = (
            state.running,
            list(state.must_expire_first),
            list(state.seconds),
        )
        server, changes = update
        for timer, action, seconds in changes:
            if timer is not Timer.FOREIGN_LEASE:
                bit = timer_bit(server, timer)
                durations[bit.bit_length() - 1] = seconds
                # An earlier respect need not outlast a restarted lease timer.
                must_expire_first = [mask & ~bit for mask in must_expire_first]
                running = running | bit if action is TimerAction.SET else running & ~bit
                continue
            if action is TimerAction.FIRED:
                running &= ~must_expire_first[server]
            must_expire_first[server] = (
                running & self._timers_expiring_within(durations, seconds)
                if action is TimerAction.SET
                else 0
            )
        return TimerState(
            running,
            tuple(mask & running for mask in must_expire_first),
            tuple(
                duration if running >> index & 1 else 0.0
                for index, duration in enumerate(durations)
            ),
        )

    def _timers_expiring_within(self, durations: Sequence[float], seconds: float) -> int:
        """Return the lease timers that surely run out within *seconds* on any other clock."""
        longest = seconds * self._slowest_to_fastest + ROUNDING_SECONDS
        return sum(1 << index for index, duration in enumerate(durations) if duration <= longest)
