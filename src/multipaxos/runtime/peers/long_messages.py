"""How long a server waits for peers that are busy with a long message."""

from collections.abc import Callable

LONG_BYTES = 4 * 2**20
"""Shorter messages, which include full batches and a snapshot's parts, need no extra time."""
BYTES_PER_SECOND = 8 * 2**20
"""A low estimate of how fast a server decodes, saves and applies a message."""
WORD_BYTES = 64
"""Each word of a command takes as long as this many bytes ..."""
COUNTED_BYTES_MIN = 3 * 2**19
"""... which matters in messages that are longer than a full batch."""


def work_in(text: bytes) -> int:
    """Return the size of the message *text*, with a surcharge for many short words."""
    return len(text) + (WORD_BYTES * text.count(b'","') if len(text) > COUNTED_BYTES_MIN else 0)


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
