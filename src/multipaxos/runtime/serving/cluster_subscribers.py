"""
Counts the subscribers of the whole cluster, for the replies to PUBLISH and PUBSUB.

A server reports all its counts to its peers after a change, and again each second. Each report
replaces the one before, and expires after a while. So a lost report or a crash needs no repair, and
the replicated log is not involved. The delivery of messages does not depend on these counts.
"""

from collections.abc import Callable, Iterator, Mapping, Sized
from functools import partial
from itertools import chain
from math import inf
from typing import NamedTuple

from multipaxos.front_end.commands.actions import SubscriptionKind
from multipaxos.front_end.port.channels import SUBSCRIPTION_CHECK_NS, TIME_SLICE_NS
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.texts import as_latin1
from multipaxos.machines.texts.patterns import cost_to_compile, cost_to_match, matcher
from multipaxos.runtime.codec.notices import Subscribers

REPORT_INTERVAL_SECONDS = 1.0
EXPIRY_SECONDS = 3.0
REPORT_GAP_SECONDS_MIN = 0.05
"""
The minimum time between two of this server's reports.

After a large report, the server waits longer than this, but at most REPORT_INTERVAL_SECONDS.
"""
NAMES_MAX = 10_000
"""
The maximum number of names in a report, separately for channels, patterns and shard channels.

If there are more, the report keeps the names that have had subscribers for the longest time.
"""
CHARACTERS_MAX = 2**20
"""
The maximum total length of the names in a report.

The limit applies separately to channels, patterns and shard channels.
"""


class _Report(NamedTuple):
    """A peer's newest report."""

    sent_at: float
    counts: Mapping[SubscriptionKind, Mapping[str, int]]
    matchers: dict[str, tuple[Callable[[str], object], int]]
    """
    A cache of the report's patterns in compiled form.

    Each has a match function, and the estimated cost of matching one character of a channel name.
    """
    expiry: Timeout


class ClusterSubscribers:
    """Adds the peers' subscribers to those of this server."""

    def __init__(
        self, local: Mapping[SubscriptionKind, Mapping[str, Sized]], clock: Scheduler
    ) -> None:
        """
        Start without reports from peers. No report is sent until the owner sets ``broadcast``.

        *local* holds this server's subscribers, for each channel and pattern.
        """
        self.broadcast: Callable[[Subscribers], None] | None = None
        """Sends a report to all peers."""
        self._local = local
        self._clock = clock
        self._reports: dict[str, _Report] = {}
        self._report_timer = Timeout()
        """The timer for this server's next report."""
        self._has_changed = False
        """Whether a subscription has changed since the last report."""
        self._earliest_report_at = -inf
        """The earliest time for the next report."""

    def __bool__(self) -> bool:
        """Return whether any server may have a subscriber."""
        return bool(self._reports) or any(self._local.values())

    def count(self, kind: SubscriptionKind, name: str) -> int:
        """Return how many clients of all servers subscribe to the channel or pattern *name*."""
        return len(self._local[kind].get(name, ())) + self._remote_count(kind, name)

    def names(self, kind: SubscriptionKind) -> Iterator[str]:
        """
        Yield the channels or patterns that have subscribers, beginning with this server's.

        A name is repeated if it has subscribers at several servers.
        """
        return chain(self._local[kind], *(report.counts[kind] for report in self._reports.values()))

    def remote_receivers(self, kind: SubscriptionKind, channel: str) -> Iterator[int]:
        """
        Count the clients of other servers that would receive a message published on *channel*.

        Yield partial counts, which the caller adds up. Each takes little time to compute, so that
        the caller can do other work in between.
        """
        name = as_latin1(channel)  # One character per byte, since Redis matches bytes.
        receivers = self._remote_count(kind, channel)
        cost = 0  # The estimated nanoseconds since the last yield.
        # Patterns do not apply to shard channels.
        reports = [*self._reports.values()] if kind is SubscriptionKind.CHANNEL else []
        for report in reports:
            for pattern, count in report.counts[SubscriptionKind.PATTERN].items():
                if cost > TIME_SLICE_NS:
                    yield receivers
                    receivers = cost = 0
                if pattern not in report.matchers:
                    glob = as_latin1(pattern)
                    cost += cost_to_compile(glob)
                    report.matchers[pattern] = matcher(glob), cost_to_match(glob)[1]
                matches, cost_per_character = report.matchers[pattern]
                cost += SUBSCRIPTION_CHECK_NS + cost_per_character * len(name)
                if matches(name):
                    receivers += count
        yield receivers

    def schedule_report(self) -> None:
        """Schedule a report to the peers, because a client here has subscribed or unsubscribed."""
        if self.broadcast is not None and not self._has_changed:
            self._has_changed = True
            seconds = max(0, self._earliest_report_at - self._clock.seconds())
            self._report_timer.set(self._clock, seconds, self._send_report)

    def receive_report(self, peer: str, message: Subscribers) -> None:
        """Store the report of *peer*, unless a later one has arrived already."""
        old = self._reports.get(peer) or _Report(-inf, {}, {}, Timeout())
        if message.sent_at > old.sent_at:
            tables = message.channels, message.patterns, message.shard_channels
            counts = {
                kind: dict(table) for kind, table in zip(SubscriptionKind, tables, strict=True)
            }
            matchers = {
                name: old.matchers[name] for name, _ in message.patterns if name in old.matchers
            }
            self._reports[peer] = _Report(message.sent_at, counts, matchers, old.expiry)
            old.expiry.set(self._clock, EXPIRY_SECONDS, partial(self._reports.__delitem__, peer))

    def close(self) -> None:
        """Tell the peers that this server's subscribers are gone, and cancel all timers."""
        broadcast, self.broadcast = self.broadcast, None
        if broadcast is not None and (self._has_changed or any(self._local.values())):
            broadcast(Subscribers(sent_at=self._clock.seconds()))
        for timer in (self._report_timer, *(report.expiry for report in self._reports.values())):
            timer.cancel()

    def _remote_count(self, kind: SubscriptionKind, name: str) -> int:
        return sum(report.counts[kind].get(name, 0) for report in self._reports.values())

    def _send_report(self) -> None:
        assert self.broadcast is not None, "otherwise no report is scheduled"
        now = self._clock.seconds()
        channels, patterns, shards = (
            tuple(_counts_to_report(self._local[kind])) for kind in SubscriptionKind
        )
        self.broadcast(
            Subscribers(sent_at=now, channels=channels, patterns=patterns, shard_channels=shards)
        )
        names = [name for name, _ in chain(channels, patterns, shards)]
        characters = sum(map(len, names))
        fullness = min(1, max(len(names) / NAMES_MAX, characters / CHARACTERS_MAX))
        gap_seconds = max(REPORT_GAP_SECONDS_MIN, fullness * REPORT_INTERVAL_SECONDS)
        self._earliest_report_at = now + gap_seconds
        self._has_changed = False
        if names:
            self._report_timer.set(self._clock, REPORT_INTERVAL_SECONDS, self._send_report)


def _counts_to_report(subscribers_by_name: Mapping[str, Sized]) -> Iterator[tuple[str, int]]:
    characters = 0
    for index, (name, subscribers) in enumerate(subscribers_by_name.items()):
        characters += len(name)
        if index == NAMES_MAX or characters > CHARACTERS_MAX:
            return
        yield name, len(subscribers)
