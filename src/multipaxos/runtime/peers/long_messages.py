"""Long messages: a server handles them in steps, and waits for peers that are busy with one."""

from collections import deque
from collections.abc import Callable

from multipaxos.runtime.loop.reactor import Scheduler, Timeout

LONG_BYTES = 4 * 2**20
"""Shorter messages, which include full batches and a snapshot's parts, need no extra time."""
BYTES_PER_SECOND = 8 * 2**20
"""A low estimate of how fast a server decodes, saves and applies a message."""
WORD_BYTES = 64
"""Each word of a command takes as long as this many bytes ..."""
COUNTED_BYTES_MIN = 3 * 2**19
"""... which matters in messages that are longer than a full batch."""
PAUSE_SECONDS = 0.003
"""Before each step of work on a long message, others are served for so long."""


def work_in(text: bytes) -> int:
    """Return the size of the message *text*, with a surcharge for many short words."""
    return len(text) + (WORD_BYTES * text.count(b'","') if len(text) > COUNTED_BYTES_MIN else 0)


class Paced:
    """Takes steps in order, with a pause before each. State: the steps that wait."""

    def __init__(self, clock: Scheduler) -> None:
        """Begin with no step."""
        self._clock, self._pause = clock, Timeout()
        self._steps: deque[Callable[[], None]] = deque()

    def add(self, step: Callable[[], None]) -> None:
        """Take *step* after those that wait."""
        if not self._steps:
            self._pause.set(self._clock, 0, self._begin_pause)
        self._steps.append(step)

    def close(self) -> None:
        """Drop the steps that wait."""
        self._steps.clear()
        self._pause.cancel()

    def _begin_pause(self) -> None:
        """Count from the end of this turn, so that the sockets are surely read."""
        self._pause.set(self._clock, PAUSE_SECONDS, self._take_step)

    def _take_step(self) -> None:
        try:
            self._steps.popleft()()
        finally:
            if self._steps:
                self._pause.set(self._clock, 0, self._begin_pause)


class LongMessages:
    """
    Tells for how long the silence of peers is no sign of a loss or a crash.

    A long message occupies its sender and its receivers for longer than the protocol's timeouts. To
    repeat it, or to start an election, would only add to their work, and could do so for ever.

    State: the time at which the peers should be done with the long messages so far.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        """Read the time from *seconds*."""
        self._seconds = seconds
        self._done_at = 0.0

    def note(self, size: int) -> None:
        """Record that a message of *size* bytes is being sent or received."""
        if size > LONG_BYTES:
            self._done_at = max(self._done_at, self._seconds() + size / BYTES_PER_SECOND)

    def seconds_left(self) -> float:
        """Return how much longer the peers may be busy; zero or less if they are not."""
        return self._done_at - self._seconds()
