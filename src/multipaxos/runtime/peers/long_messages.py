"""Encodes and decodes long messages in a thread, and estimates how long they keep peers busy."""

from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from multipaxos.chain.messages import Envelope
from multipaxos.loop.long_work import in_thread
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.loop.slices import Slices
from multipaxos.machines.pieces import count_words
from multipaxos.runtime.codec.notices import LongMessageComing
from multipaxos.runtime.codec.parts import BATCH_BYTES
from multipaxos.thresholds import LONG_BYTES

T = TypeVar("T")

BYTES_PER_SECOND = 8 * 2**20
"""A low estimate of how fast a server decodes, saves and applies a message."""
WORD_BYTES = 64
"""The cost of processing one argument of a command, expressed as an equivalent number of bytes."""
ANNOUNCE_SECONDS, ANNOUNCED_SECONDS = 0.25, 2.0
"""
While a long message is being encoded, its receiver is told so every ANNOUNCE_SECONDS.

After each announcement, the receiver tolerates silence for ANNOUNCED_SECONDS.
"""
HELD_BYTES_MAX = 256 * 2**20
"""The most bytes of messages that may wait to be encoded or decoded. Further ones are dropped."""


def work_in(text: bytes) -> int:
    """
    Estimate the cost of processing the message *text*, expressed as a number of bytes.

    The cost is the message's length. If that length exceeds BATCH_BYTES, WORD_BYTES is added for
    each command argument in the message.
    """
    return len(text) + (WORD_BYTES * count_words(text) if len(text) > BATCH_BYTES else 0)


def is_long(text: bytes) -> bool:
    """Tell whether processing the message *text* would block the event loop for too long."""
    return len(text) > LONG_BYTES or work_in(text) > LONG_BYTES


class Announcements:
    """
    Tells peers of the long messages that are being encoded for them.

    While the cluster's leader encodes and saves a long log entry, it sends no heartbeat. Without an
    announcement, its peers would take it for dead.
    """

    def __init__(self, clock: Scheduler, send: Callable[[Envelope], None]) -> None:
        """Send the announcements through *send*."""
        self.coming: list[Envelope] = []
        """The envelopes that are being encoded."""
        self._clock, self._send, self._next = clock, send, Timeout()

    def add(self, envelope: Envelope) -> None:
        """
        Tell the receiver of *envelope* that a long message is on its way.

        The announcement is repeated until the caller removes *envelope* from ``self.coming``.
        """
        self.coming.append(envelope)
        self._announce()

    def close(self) -> None:
        """Announce nothing more."""
        self._next.cancel()

    def _announce(self) -> None:
        for envelope in {one.receiver: one for one in self.coming}.values():
            self._send(replace(envelope, message=LongMessageComing()))
        if self.coming:
            self._next.set(self._clock, ANNOUNCE_SECONDS, self._announce)


class LongMessages:
    """
    Encodes and decodes long messages, and estimates how long they keep the peers busy.

    A long message occupies its sender and its receivers for longer than the protocol's timeouts. So
    the protocol extends its timeouts by the estimate. Otherwise it would keep repeating the message
    or starting elections, which only adds to the work.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        """Use the function *seconds* as the clock."""
        self._seconds = seconds
        self._done_at = 0.0
        """The estimated time at which the peers will have processed all known long messages."""
        self._conversions: Slices | None = None
        self._held_bytes = 0
        """The total size of the messages whose encoding or decoding has not finished yet."""

    def start(self, clock: Scheduler) -> None:
        """
        Start accepting messages to encode or decode.

        They are processed one at a time. That keeps them in order. It also means that a log entry
        is encoded only once, even if it goes to several peers.
        """
        self._conversions = Slices(clock, jobs_max=1)

    def close(self) -> None:
        """Drop the messages that are waiting to be encoded or decoded, and accept no more."""
        conversions, self._conversions, self._held_bytes = self._conversions, None, 0
        if conversions is not None:
            conversions.cancel_all()

    def convert(
        self, size: int, work: Callable[[], T], on_done: Callable[[Callable[[], T]], None]
    ) -> bool:
        """
        Have a thread call *work*, a function that encodes or decodes a message of *size* bytes.

        Afterwards, *on_done* is called with a function. That function returns the result of *work*,
        or raises the exception that *work* raised.

        Return whether the message was accepted. It is dropped if too many messages are waiting
        already, or if this object is closed.
        """

        def done(outcome: Callable[[], T]) -> None:
            self._held_bytes -= size
            on_done(outcome)

        if self._conversions is None or self._held_bytes + size > HELD_BYTES_MAX:
            return False
        self._held_bytes += size
        self._conversions.begin(in_thread(work), done)
        return True

    def note(self, size: int) -> None:
        """Record that a message of *size* bytes is in transit. A short one is ignored."""
        if size > LONG_BYTES:
            self._done_at = max(self._done_at, self._seconds() + size / BYTES_PER_SECOND)

    def expect(self) -> None:
        """Record that a peer has announced a long message."""
        self._done_at = max(self._done_at, self._seconds() + ANNOUNCED_SECONDS)

    def seconds_left(self) -> float:
        """Return how much longer the peers may be busy; zero or less if they are not."""
        left = self._done_at - self._seconds()
        return max(left, LONG_BYTES / BYTES_PER_SECOND) if self._held_bytes else left
