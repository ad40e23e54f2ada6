"""
Gates keep a crowd of callers inside its program, where waiting costs nothing.

Only a few calls of one store send requests at a time, and only a few stand in each line. So
connections, renewals and time-outs do not grow with the crowd.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from math import inf
from typing import Any, TypeVar

from multipaxos.chain.links import Chosen
from multipaxos.client.errors import NotReachableError
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.steps import Execute, Signal, Steps, Wait

A = TypeVar("A")


class Gate:
    """
    Admits *width* callers at a time, in order.

    State: the signals of those *inside* and *waiting*; when one inside was last *answered*.
    """

    def __init__(self, width: int, new_signal: Callable[[], Signal]) -> None:
        """Begin without callers."""
        self.answered_at = -inf
        self._width = width
        self._new_signal = new_signal
        self._inside: set[Signal] = set()
        self._waiting: OrderedDict[Signal, None] = OrderedDict()
        self._lock = threading.RLock()  # Collecting an abandoned call may leave the gate.

    @contextmanager
    def place(self) -> Iterator[Signal]:
        """Give a signal that is set once the caller is admitted; the end of the block leaves."""
        signal = self._new_signal()
        try:
            with self._lock:
                self._waiting[signal] = None
                self._admit()
            yield signal
        finally:
            with self._lock:
                self._waiting.pop(signal, None)
                self._inside.discard(signal)
                self._admit()

    def _admit(self) -> None:
        while self._waiting and len(self._inside) < self._width:
            signal, _ = self._waiting.popitem(last=False)
            self._inside.add(signal)
            signal.set()


def paced(steps: Steps[A], gate: Gate, now: Callable[[], float], seconds_max: float) -> Steps[A]:
    """
    Perform *steps*, inside *gate* from each request until the next wait.

    A request waits for its turn until its own timeout, or until nobody has had an answer for
    *seconds_max*. So overload only delays it.
    """

    def in_turn(step: Execute, place: Signal) -> Steps[Any]:
        began = now()
        while (left := step.timeout_seconds - (now() - began)) > 0:
            if place.is_set():
                outcome = yield Execute(step.command, left)
                gate.answered_at = now() if isinstance(outcome, Chosen) else gate.answered_at
                return outcome
            if (patience := max(began, gate.answered_at) + seconds_max - now()) <= 0:
                break
            yield Wait(place, min(left, patience))
        raise NotReachableError("this program's earlier requests are still unanswered")

    answer: Any = None
    error: MultipaxosError | None = None
    place = None
    with closing(steps), ExitStack() as inside:
        while True:
            try:
                step = steps.send(answer) if error is None else steps.throw(error)
            except StopIteration as end:
                result: A = end.value
                return result
            try:
                if isinstance(step, Execute):
                    place = place or inside.enter_context(gate.place())
                    answer, error = (yield from in_turn(step, place)), None
                else:
                    inside.close()
                    place = None
                    answer, error = (yield step), None
            except MultipaxosError as met:
                error = met
