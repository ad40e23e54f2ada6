"""The measurements behind a server's alarms. They are taken even if metrics are turned off."""

import shutil
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Generic, TypeVar

from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.runtime.node.clock_rates import ClockRates
from multipaxos.runtime.peers.arrivals import Refusal
from multipaxos.runtime.peers.callers import Caller
from multipaxos.runtime.peers.messenger import PeerMessenger

T = TypeVar("T")

SLOW_SAVE_SECONDS = 0.5
"""
The duration above which a save to disk counts as slow.

With the default settings, a master may lose its lease during such a save.
"""
WINDOW_SECONDS = 300.0
"""
The length of the time windows in which slow saves and refused messages are counted.

A count of recent events covers the current window and the previous one.
"""
REFUSING_SECONDS = 15.0
"""
How long after the last refused message the server still counts as refusing messages.

A running peer sends messages at shorter intervals than this, so a lasting problem is reported
without interruption.
"""


class RecentCounts(Generic[T]):
    """Tells how much the ever-growing *counts* have grown in the last few minutes."""

    def __init__(self, counts: Counter[T], seconds: Callable[[], float]) -> None:
        """Start the first time window now. *seconds* returns the current time."""
        self.counts = counts
        self._seconds = seconds
        self._at_previous_window = self._at_this_window = Counter(counts)
        """The counts at the start of the previous time window; at first, the initial counts."""
        self._began = seconds()
        """When the current window began."""

    def poll(self) -> None:
        """Begin the next window if it is time; to be called every second or so."""
        if self._seconds() - self._began >= WINDOW_SECONDS:
            self._at_previous_window, self._at_this_window = (
                self._at_this_window,
                Counter(self.counts),
            )
            self._began = self._seconds()

    def growth(self) -> Counter[T]:
        """Return the growth since the previous window began, one to two windows ago."""
        return self.counts - self._at_previous_window


class Health:
    """
    Measures a server's lag, its peers' clock drift, its slow saves and the messages it refuses.

    The lag is measured in seconds: how long this server has been trying to reach a log entry that a
    peer already had. Counting the missing entries would say little, because a busy cluster decides
    thousands of them in a second.
    """

    def __init__(
        self, replica: BaseReplicatedValue, messenger: PeerMessenger, seconds: Callable[[], float]
    ) -> None:
        """Watch *replica*, and the messages that *messenger* refuses."""
        self.clocks = ClockRates(seconds)
        self.saves = RecentCounts(Counter[bool](), seconds)
        """The number of recent saves that were slow (True), and of those that were not (False)."""
        self.refused = RecentCounts(messenger.refused, seconds)
        """The number of recently refused messages, by reason."""
        self.last_refused = messenger.last_refused
        self._refusals_seen = Counter[Refusal]()
        self._refused_at: dict[Refusal, float] = {}
        """For each reason, the time of the last poll that found a new refusal."""
        self._callers = messenger.callers
        self._replica = replica
        self._seconds = seconds
        self._chain_id = replica.chain_id
        self._newest = 0
        """The highest entry number that any peer has reported for this server's replicated log."""
        self._target = 0
        """
        The number of the log entry that this server must reach to have caught up.

        Whenever the server has reached this target, the current value of *_newest* becomes the next
        target.
        """
        self._target_set_at = seconds()
        self.undecided_seconds = 0.0
        """How long this server has tried to decide its present link, while it heard a majority."""
        self._tried_link: int | None = None
        self._tried_since = seconds()

    def heard(self, envelope: Envelope, clock: float | None = None) -> None:
        """
        Record which log entry the sender of *envelope* has reached.

        *clock* is the sender's clock reading, if known. It is used to estimate the clock drift.
        """
        if envelope.instance > self._newest and envelope.chain_id == self._chain_id:
            self._newest = envelope.instance
        if clock is not None:
            self.clocks.heard(envelope.sender, clock)

    def poll(self) -> None:
        """Update the readings; to be called every second or so."""
        replica = self._replica
        if replica.chain_id != self._chain_id:
            self._chain_id, self._newest, self._target = replica.chain_id, 0, 0
        if replica.instance >= self._target:
            self._target, self._target_set_at = self._newest, self._seconds()
        self.saves.poll()
        self.refused.poll()
        for refusal in self.refused.counts - self._refusals_seen:
            self._refused_at[refusal] = self._seconds()
        self._refusals_seen = Counter(self.refused.counts)

    def check_progress(self, *, hears_majority: bool) -> None:
        """Update :attr:`undecided_seconds`; to be called every second or so."""
        replica = self._replica
        has_work = replica.paxos.wish is not None or len(replica.queue) > 0
        link = replica.instance if has_work and hears_majority and not replica.is_applying else None
        if link is None or link != self._tried_link:
            self._tried_link = link
            self._tried_since = self._seconds()
        self.undecided_seconds = self._seconds() - self._tried_since

    def other_chains(self) -> list[Caller]:
        """Return the servers that have contacted this one but have a different replicated log."""
        own = self._replica.chain_id
        callers = [each for each in self._callers.recent() if own and each.own_chain_id == own]
        return [caller for caller in callers if caller.chain_id not in ("", own)]

    def outsiders(self) -> list[Caller]:
        """Return the servers that have contacted this one but are not members of the cluster."""
        replica = self._replica
        callers = () if replica.is_outsider else self._callers.recent()
        return [caller for caller in callers if not replica.lists(caller.uid)]

    def is_refusing(self, refusal: Refusal) -> bool:
        """Tell whether messages were recently refused for the reason *refusal*."""
        return self._seconds() - self._refused_at.get(refusal, -inf) < REFUSING_SECONDS

    @property
    def behind_seconds(self) -> float:
        """How long this server has been trying to catch up with a peer; 0 if it is not behind."""
        return (
            self._seconds() - self._target_set_at if self._replica.instance < self._target else 0.0
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSpace:
    """The size and free space of the disk that holds the state, and the state's size, in bytes."""

    free_bytes: int
    size_bytes: int
    state_bytes: int


def disk_space_at(state_path: Path) -> DiskSpace | None:
    """Return the disk space at *state_path*; None if it is unknown."""
    try:
        disk = shutil.disk_usage(state_path.parent)
        # Count the state file and its companions: SQLite's write-ahead log, or a new state file
        # that is being written.
        state_bytes = sum(
            each.stat().st_size for each in state_path.parent.glob(f"{state_path.name}*")
        )
    except OSError:
        return None
    return DiskSpace(free_bytes=disk.free, size_bytes=disk.total, state_bytes=state_bytes)
