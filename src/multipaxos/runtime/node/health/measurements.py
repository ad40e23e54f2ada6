"""The measurements behind a server's alarms. They are taken even if metrics are turned off."""

import shutil
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Generic, TypeVar

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.runtime.node.health.clock_rates import ClockRates
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.probing_peers import ProbingPeer
from multipaxos.runtime.peers.receiving import DropReason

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
RECENT_REFUSAL_SECONDS = 15.0
"""
How long after the last refused message the server still counts as refusing messages.

A running peer sends messages at shorter intervals than this, so a lasting problem is reported
without interruption.
"""


class RecentCounts(Generic[T]):
    """Measures how much the monotonic *counts* have increased in the last few minutes."""

    def __init__(self, counts: Counter[T], now: Callable[[], float]) -> None:
        self.counts = counts
        self._now = now
        self._at_previous_window = self._at_this_window = Counter(counts)
        """The counts at the start of the previous time window; at first, the initial counts."""
        self._window_start = now()
        """When the current window began."""

    def poll(self) -> None:
        """Begin the next window if it is time; to be called every second or so."""
        if self._now() - self._window_start >= WINDOW_SECONDS:
            self._at_previous_window = self._at_this_window
            self._at_this_window = Counter(self.counts)
            self._window_start = self._now()

    def recent_increase(self) -> Counter[T]:
        """Return the growth since the previous window began, one to two windows ago."""
        return self.counts - self._at_previous_window


class Health:
    """
    Measures a server's lag, its peers' clock drift, its slow saves and the messages it refuses.

    The lag is measured in seconds: how long this server has been trying to reach a link that a peer
    already had. Counting the missing links would mean little, because a busy cluster decides
    thousands of them in a second.
    """

    def __init__(
        self, replica: BaseReplicatedValue, messenger: PeerMessenger, now: Callable[[], float]
    ) -> None:
        self.clock_rates = ClockRates(now)
        self.saves = RecentCounts(Counter[bool](), now)
        """The number of recent saves that were slow (True), and of those that were not (False)."""
        self.refused = RecentCounts(messenger.refused, now)
        """The number of recently refused messages, by reason."""
        self.last_refused_address = messenger.last_refused_address
        self._refusals_seen = Counter[DropReason]()
        self._refused_at: dict[DropReason, float] = {}
        """For each reason, the time of the last poll that found a new refusal."""
        self._probing_peers = messenger.probing_peers
        """The servers that have recently contacted this server, members or not."""
        self._messenger = messenger
        self._replica = replica
        self._now = now
        self._chain_id = replica.chain_id
        self._highest_peer_link = 0
        """The highest link number that any peer has reported for this server's chain."""
        self._catch_up_target = 0
        """
        The number of the link that this server must reach to have caught up.

        Whenever the server has reached this target, *_highest_peer_link* becomes the next target.
        """
        self._target_set_at = now()
        self.undecided_seconds = 0.0
        """How long this server has tried to decide its current link, with a majority reachable."""
        self._undecided_link: int | None = None
        self._undecided_since = now()

    def record_position(self, envelope: Envelope, clock: float | None = None) -> None:
        """
        Record which link the sender of *envelope* has reached: its Paxos ``instance``.

        *clock* is the sender's clock reading, if known. It is used to estimate the clock drift.
        """
        if envelope.instance > self._highest_peer_link and envelope.chain_id == self._chain_id:
            self._highest_peer_link = envelope.instance
        if clock is not None:
            self.clock_rates.record_reading(envelope.sender, clock)

    def poll(self) -> None:
        """Update the measurements; to be called every second or so."""
        replica = self._replica
        if replica.chain_id != self._chain_id:
            self._chain_id = replica.chain_id
            self._highest_peer_link = 0
            self._catch_up_target = 0
        if replica.instance >= self._catch_up_target:
            self._catch_up_target = self._highest_peer_link
            self._target_set_at = self._now()
        self.saves.poll()
        self.refused.poll()
        for refusal in self.refused.counts - self._refusals_seen:
            self._refused_at[refusal] = self._now()
        self._refusals_seen = Counter(self.refused.counts)

    def check_progress(self, *, reaches_majority: bool) -> None:
        """Update :attr:`undecided_seconds`; to be called every second or so."""
        replica = self._replica
        has_own_proposal = replica.paxos.wish is not None
        has_work = has_own_proposal or len(replica.queue) > 0  # The queue holds client requests.
        should_progress = has_work and reaches_majority and not replica.is_applying
        link = replica.instance if should_progress else None
        if link is None or link != self._undecided_link:
            self._undecided_link = link
            self._undecided_since = self._now()
        self.undecided_seconds = self._now() - self._undecided_since

    def peers_without_tcp(self) -> dict[PeerID, int]:
        """Return the port of each peer that was reached by UDP, but not by TCP."""
        messenger = self._messenger
        blocked = messenger.tcp_checks.blocked_peers | messenger.blocked_tcp.peers
        return {
            uid: address.port
            for uid in self._replica.peers
            if uid in blocked and (address := messenger.address_book.address_of(uid))
        }

    def peers_of_other_chains(self) -> list[ProbingPeer]:
        """Return the servers that have contacted this one but have a different chain."""
        local_chain_id = self._replica.chain_id
        # Skip the peers whose last contact was before this server had its current chain.
        peers = [
            sender
            for sender in self._probing_peers.recent()
            if local_chain_id and sender.local_chain_id == local_chain_id
        ]
        return [peer for peer in peers if peer.chain_id not in ("", local_chain_id)]

    def non_members(self) -> list[ProbingPeer]:
        """Return the servers that have contacted this one but are not members of the cluster."""
        replica = self._replica
        if replica.is_outsider:  # This server is not a member itself.
            return []
        is_member_or_joining = replica.lists
        return [peer for peer in self._probing_peers.recent() if not is_member_or_joining(peer.uid)]

    def has_recently_refused(self, refusal: DropReason) -> bool:
        """Return whether messages were recently refused for the reason *refusal*."""
        return self._now() - self._refused_at.get(refusal, -inf) < RECENT_REFUSAL_SECONDS

    @property
    def behind_seconds(self) -> float:
        """How long this server has been trying to catch up with a peer; 0 if it is not behind."""
        if self._replica.instance < self._catch_up_target:
            return self._now() - self._target_set_at
        return 0.0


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
        # Count the state file and the next one, while that is being written.
        paths = state_path.parent.glob(f"{state_path.name}*")
        state_bytes = sum(path.stat().st_size for path in paths)
    except OSError:
        return None
    return DiskSpace(free_bytes=disk.free, size_bytes=disk.total, state_bytes=state_bytes)
