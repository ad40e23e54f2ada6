"""
Estimates the clock drift between servers from the timestamps in their replies.

The master's lease is safe as long as the rate of every clock is accurate to within the setting
``clock_rate_error``; see docs/design.md.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

WINDOW_SECONDS = 150.0
"""
The length of the time windows into which a peer's replies are grouped.

Only the fastest reply in each window is used, because its timestamp is the most accurate.
"""
WINDOWS_MIN = 4
"""The number of time windows needed to estimate a peer's drift, counting the current window."""
WINDOWS_KEPT = 6
"""
The number of recent time windows whose samples are kept.

Older samples are dropped, so that a clock is no longer reported as drifting after it is repaired.
"""
RESTART_SECONDS = 60.0
"""If a peer's clock reading goes back by more than this, the peer is assumed to have rebooted."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The fastest reply of one peer within one window of time."""

    window_start: float
    """When the window began, by our clock."""
    received_at: float
    """When the reply arrived, by our clock."""
    offset: float
    """How far our clock was then ahead of the reading in the reply."""


class ClockRates:
    """
    Compares the clocks of other servers with this one's.

    A reply carries the peer's clock reading from when it was sent, so the observed offset is the
    true offset plus the network delay. For the fastest reply in a window of minutes, that delay is
    negligible. If the offset has grown by a second in five minutes, the peer's clock is 0.3 %
    slower than ours.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._samples: dict[str, deque[Sample]] = {}
        """For each peer, one sample for each recent window, oldest first."""
        self._last_reading: dict[str, float] = {}
        """The clock reading in each peer's last reply, to notice a reboot."""

    def record_reading(self, uid: str, reading: float) -> None:
        """Record the clock reading in a reply from the server named *uid*."""
        now = self._now()
        samples = self._samples.setdefault(uid, deque(maxlen=WINDOWS_KEPT))
        if reading < self._last_reading.get(uid, 0.0) - RESTART_SECONDS:
            samples.clear()
        self._last_reading[uid] = reading
        offset = now - reading
        if not samples or now - samples[-1].window_start >= WINDOW_SECONDS:
            samples.append(Sample(now, now, offset))
        elif offset < samples[-1].offset:
            samples[-1] = Sample(samples[-1].window_start, now, offset)

    def rate_differences(self) -> dict[str, float]:
        """
        Return how much faster our clock runs than each peer's: 0.01 means 1 %.

        Peers with too few samples, or without recent samples, are omitted.
        """
        drift_by_peer = {}
        cutoff = self._now() - 2 * WINDOWS_KEPT * WINDOW_SECONDS
        for uid, samples in self._samples.items():
            # Compare the oldest window with the last finished one; the current window may have only
            # slow replies so far. The two are minutes apart, so network delay has little effect.
            if len(samples) >= WINDOWS_MIN and samples[-1].window_start > cutoff:
                first = samples[0]
                last = samples[-2]
                elapsed_seconds = last.received_at - first.received_at
                drift_by_peer[uid] = (last.offset - first.offset) / elapsed_seconds
        return drift_by_peer
