"""
Gates keep a crowd of callers inside its program, where waiting costs nothing.

Only a few calls of one store send requests at a time, and only a few stand in each line. So
connections, renewals and time-outs do not grow with the crowd.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from typing import Any, TypeVar

from multipaxos.client.errors import NotReachableError
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.steps import Execute, Signal, Steps, Wait

A = TypeVar("A")


class Gate:
    """Admits *width* callers at a time, in order. State: the signal of each one in or waiting."""

    def __init__(self, width: int, new_signal: Callable[[], Signal]) -> None:
        """Begin without callers."""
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
    """Perform *steps*, inside *gate* from each request until the next wait; see :class:`Gate`."""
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
            if not isinstance(step, Execute):
                inside.close()
                place = None
            elif not (place := place or inside.enter_context(gate.place())).is_set():
                end_at = now() + step.timeout_seconds
                yield Wait(place, min(step.timeout_seconds, seconds_max))
                step = replace(step, timeout_seconds=end_at - now())
                if not place.is_set() or step.timeout_seconds <= 0:
                    error = NotReachableError(
                        "this program's earlier requests are still unanswered"
                    )
                    continue
            try:
                answer, error = (yield step), None
            except MultipaxosError as met:
                error = met
