"""
Gates keep a crowd of callers inside its program, where waiting costs nothing.

Only a few calls of one store send requests at a time, and only a few stand in each line. So
connections, renewals and time-outs do not grow with the crowd.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Any, TypeVar

from multipaxos.chain.links import Chosen
from multipaxos.client.errors import NotReachableError
from multipaxos.recipes.steps import Execute, RecipeStep, Signal, Steps, Wait, follow

A = TypeVar("A")

_ADMITTED = threading.Event()
_ADMITTED.set()


class Gate:
    """
    Admits *width* callers at a time, in order.

    State: how many are *inside*; the signals of those *waiting*; when one was last *answered*.
    """

    def __init__(self, width: int, new_signal: Callable[[], Signal]) -> None:
        """Begin without callers."""
        self.answered_at = -inf
        self._width = width
        self._new_signal = new_signal
        self._inside = 0
        self._waiting: OrderedDict[Signal, None] = OrderedDict()
        self._lock = threading.RLock()  # Collecting an abandoned call may leave the gate.

    def enter(self) -> Signal:
        """Return a signal that is set once the caller is inside. It must :meth:`leave` with it."""
        with self._lock:
            if self._inside < self._width:
                self._inside += 1
                return _ADMITTED
            signal = self._new_signal()
            self._waiting[signal] = None
            return signal

    def leave(self, place: Signal) -> None:
        """Stop waiting, or pass this *place* on."""
        with self._lock:
            if place in self._waiting:
                del self._waiting[place]
            elif self._waiting:
                self._waiting.popitem(last=False)[0].set()
            else:
                self._inside -= 1


def paced(steps: Steps[A], gate: Gate, now: Callable[[], float], seconds_max: float) -> Steps[A]:
    """
    Perform *steps*, inside *gate* from each request until the next wait.

    A request waits for its turn until its own timeout, or until nobody has had an answer for
    *seconds_max*. So overload only delays it.
    """
    place: Signal | None = None

    def perform(step: RecipeStep) -> Steps[Any]:
        nonlocal place
        if isinstance(step, Execute):
            place = place or gate.enter()
            return (yield from _in_turn(step, gate, place, now, seconds_max))
        if place is not None:
            gate.leave(place)
            place = None
        return (yield step)

    try:
        return (yield from follow(steps, perform))
    finally:
        if place is not None:
            gate.leave(place)
        steps.close()


def _in_turn(
    step: Execute, gate: Gate, place: Signal, now: Callable[[], float], seconds_max: float
) -> Steps[Any]:
    began = now()
    while (left := step.timeout_seconds - (now() - began)) > 0:
        if place.is_set():
            outcome = yield step if left == inf else Execute(step.command, left)
            gate.answered_at = now() if isinstance(outcome, Chosen) else gate.answered_at
            return outcome
        if (patience := max(began, gate.answered_at) + seconds_max - now()) <= 0:
            break
        yield Wait(place, min(left, patience))
    raise NotReachableError("this program's earlier requests are still unanswered")
