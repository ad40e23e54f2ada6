"""Encodes and decodes large messages in a thread, and estimates how long they keep peers busy."""

from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from multipaxos.chain.messages import Envelope
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.loop.worker_thread import in_thread
from multipaxos.machines.chunking import count_arguments
from multipaxos.runtime.codec.conversions import BATCH_BYTES_MAX
from multipaxos.runtime.codec.notices import LongMessageComing
from multipaxos.thresholds import LARGE_MESSAGE_BYTES

T = TypeVar("T")

BYTES_PER_SECOND = 8 * 2**20
"""A low estimate of how fast a server decodes, saves and applies a message."""
ARGUMENT_COST_BYTES = 64
"""The cost of processing one argument of a command, expressed as an equivalent number of bytes."""
ANNOUNCE_INTERVAL_SECONDS = 0.25
"""How often a receiver is notified that a large message is still being encoded for it."""
GRACE_SECONDS = 2.0
"""How long a receiver tolerates silence after a large message was announced."""
PENDING_BYTES_MAX = 256 * 2**20
"""The most bytes of messages that may wait to be encoded or decoded. Further ones are dropped."""


def processing_cost(payload: bytes) -> int:
    """
    Estimate the cost of processing the message *payload*, expressed as a number of bytes.

    The cost is the message's length. Above BATCH_BYTES_MAX, the most that is decoded in one go,
    ARGUMENT_COST_BYTES is added for each command argument in the message.
    """
    if len(payload) > BATCH_BYTES_MAX:
        return len(payload) + ARGUMENT_COST_BYTES * count_arguments(payload)
    return len(payload)


def is_large(payload: bytes) -> bool:
    """Return whether processing the message *payload* would block the event loop for too long."""
    return len(payload) > LARGE_MESSAGE_BYTES or processing_cost(payload) > LARGE_MESSAGE_BYTES


class LargeMessageAnnouncer:
    """
    Notifies peers of the large messages that are being encoded for them.

    While the master encodes and saves a large link, it sends no heartbeat. Without an announcement,
    its peers would assume that it has failed.
    """

    def __init__(self, clock: Scheduler, send: Callable[[Envelope], None]) -> None:
        self.pending: list[Envelope] = []
        """The envelopes that are being encoded."""
        self._clock = clock
        self._send = send
        self._timer = Timeout()

    def add(self, envelope: Envelope) -> None:
        """
        Notify the receiver of *envelope* that a large message is on its way.

        The announcement is repeated until the caller removes *envelope* from :attr:`pending`.
        """
        self.pending.append(envelope)
        self._announce()

    def close(self) -> None:
        """Stop announcing."""
        self._timer.cancel()

    def _announce(self) -> None:
        latest_by_receiver = {envelope.receiver: envelope for envelope in self.pending}
        for envelope in latest_by_receiver.values():
            self._send(replace(envelope, message=LongMessageComing()))
        if self.pending:
            self._timer.set(self._clock, ANNOUNCE_INTERVAL_SECONDS, self._announce)


class LargeMessages:
    """
    Encodes and decodes large messages, and estimates how long they keep the peers busy.

    A large message occupies its sender and its receivers for longer than the protocol's timeouts.
    So the protocol extends its timeouts by the estimate. Otherwise it would keep repeating the
    message or starting elections, which only adds to the work.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._busy_until = 0.0
        """The estimated time at which the peers will have processed all known large messages."""
        self._conversions: TimeSlicer | None = None
        """Schedules the encoding and decoding jobs; None before start() and after close()."""
        self._pending_bytes = 0
        """The total size of the messages whose encoding or decoding has not finished yet."""

    def start(self, clock: Scheduler) -> None:
        """
        Start accepting messages to encode or decode.

        They are processed one at a time. That keeps them in order. It also means that a link is
        encoded only once, even if it goes to several peers.
        """
        self._conversions = TimeSlicer(clock, jobs_max=1)

    def close(self) -> None:
        """Drop the messages that are waiting to be encoded or decoded, and accept no more."""
        conversions = self._conversions
        self._conversions = None
        self._pending_bytes = 0
        if conversions is not None:
            conversions.cancel_all()

    def convert_in_thread(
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
            self._pending_bytes -= size
            on_done(outcome)

        if self._conversions is None or self._pending_bytes + size > PENDING_BYTES_MAX:
            return False
        self._pending_bytes += size
        self._conversions.begin(in_thread(work), done)
        return True

    def record_in_transit(self, size: int) -> None:
        """Record that a message of *size* bytes is in transit. Ignore small messages."""
        if size > LARGE_MESSAGE_BYTES:
            self._busy_until = max(self._busy_until, self._now() + size / BYTES_PER_SECOND)

    def record_announcement(self) -> None:
        """Record that a peer has announced a large message."""
        self._busy_until = max(self._busy_until, self._now() + GRACE_SECONDS)

    def busy_seconds(self) -> float:
        """Return how much longer the peers may be busy; zero or less if they are not."""
        seconds_left = self._busy_until - self._now()
        if self._pending_bytes:
            return max(seconds_left, LARGE_MESSAGE_BYTES / BYTES_PER_SECOND)
        return seconds_left
