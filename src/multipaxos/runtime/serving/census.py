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

from multipaxos.front_end.commands.actions import NameKind
from multipaxos.front_end.port.channels import STEP_WORK, SUBSCRIPTION_WORK
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.texts import spelled
from multipaxos.machines.texts.patterns import matcher, work_to_compile, work_to_match
from multipaxos.runtime.codec.notices import Subscribers

REPEAT_SECONDS = 1.0
EXPIRY_SECONDS = 3.0
PAUSE_SECONDS = 0.05
"""
The minimum time between two of this server's reports.

After a large report, the server waits longer than this, but at most REPEAT_SECONDS.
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
    counts: Mapping[NameKind, Mapping[str, int]]
    matchers: dict[str, tuple[Callable[[str], object], int]]
    """
    A cache of the report's patterns in compiled form.

    Each has a match function, and the estimated cost of matching one character of a channel name.
    """
    expiry: Timeout


class Census:
    """Adds the peers' subscribers to those of this server."""

    def __init__(self, own: Mapping[NameKind, Mapping[str, Sized]], clock: Scheduler) -> None:
        """
        Start without reports from peers. No report is sent until the owner sets ``self.tell``.

        *own* holds this server's subscribers, for each channel and pattern.
        """
        self.tell: Callable[[Subscribers], None] | None = None
        """Sends a report to all peers."""
        self._own, self._clock = own, clock
        self._reports: dict[str, _Report] = {}
        self._next = Timeout()
        """The timer for this server's next report."""
        self._has_news = False
        """Whether a subscription has changed since the last report."""
        self._pause_ends = -inf
        """The earliest time for the next report."""

    def __bool__(self) -> bool:
        """Tell whether any server may have a subscriber."""
        return bool(self._reports) or any(self._own.values())

    def count(self, kind: NameKind, name: str) -> int:
        """Return how many clients of all servers subscribe to the channel or pattern *name*."""
        return len(self._own[kind].get(name, ())) + self._elsewhere(kind, name)

    def names(self, kind: NameKind) -> Iterator[str]:
        """
        Yield the channels or patterns that have subscribers, beginning with this server's.

        A name is repeated if it has subscribers at several servers.
        """
        return chain(self._own[kind], *(one.counts[kind] for one in self._reports.values()))

    def receivers_elsewhere(self, kind: NameKind, channel: str) -> Iterator[int]:
        """
        Count the clients of other servers that would receive a message published on *channel*.

        Yield partial counts, which the caller adds up. Each takes little time to compute, so that
        the caller can do other work in between.
        """
        name, found, work = spelled(channel), self._elsewhere(kind, channel), 0
        for report in [*self._reports.values()] if kind is NameKind.CHANNEL else ():
            for pattern, count in report.counts[NameKind.PATTERN].items():
                if work > STEP_WORK:
                    yield found
                    found = work = 0
                if pattern not in report.matchers:
                    work += work_to_compile(text := spelled(pattern))
                    report.matchers[pattern] = matcher(text), work_to_match(text)[1]
                matches, per_character = report.matchers[pattern]
                work += SUBSCRIPTION_WORK + per_character * len(name)
                found += count if matches(name) else 0
        yield found

    def note_change(self) -> None:
        """Schedule a report to the peers, because a client here has subscribed or unsubscribed."""
        if self.tell is not None and not self._has_news:
            self._has_news = True
            seconds = max(0, self._pause_ends - self._clock.seconds())
            self._next.set(self._clock, seconds, self._report)

    def hear(self, peer: str, told: Subscribers) -> None:
        """Store the report of *peer*, unless a later one has arrived already."""
        old = self._reports.get(peer) or _Report(-inf, {}, {}, Timeout())
        if told.sent_at > old.sent_at:
            tables = told.channels, told.patterns, told.shard_channels
            counts = {kind: dict(table) for kind, table in zip(NameKind, tables, strict=True)}
            kept = {name: old.matchers[name] for name, _ in told.patterns if name in old.matchers}
            self._reports[peer] = _Report(told.sent_at, counts, kept, old.expiry)
            old.expiry.set(self._clock, EXPIRY_SECONDS, partial(self._reports.__delitem__, peer))

    def close(self) -> None:
        """Tell the peers that this server's subscribers are gone, and cancel all timers."""
        tell, self.tell = self.tell, None
        if tell is not None and (self._has_news or any(self._own.values())):
            tell(Subscribers(sent_at=self._clock.seconds()))
        for timer in (self._next, *(one.expiry for one in self._reports.values())):
            timer.cancel()

    def _elsewhere(self, kind: NameKind, name: str) -> int:
        return sum(one.counts[kind].get(name, 0) for one in self._reports.values())

    def _report(self) -> None:
        assert self.tell is not None, "otherwise no report is planned"
        now = self._clock.seconds()
        channels, patterns, shards = (tuple(_counts_in(self._own[kind])) for kind in NameKind)
        self.tell(
            Subscribers(sent_at=now, channels=channels, patterns=patterns, shard_channels=shards)
        )
        names = [name for name, _ in chain(channels, patterns, shards)]
        fullness = min(1, max(len(names) / NAMES_MAX, sum(map(len, names)) / CHARACTERS_MAX))
        self._pause_ends = now + max(PAUSE_SECONDS, fullness * REPEAT_SECONDS)
        self._has_news = False
        if names:
            self._next.set(self._clock, REPEAT_SECONDS, self._report)


def _counts_in(audiences: Mapping[str, Sized]) -> Iterator[tuple[str, int]]:
    characters = 0
    for place, (name, audience) in enumerate(audiences.items()):
        characters += len(name)
        if place == NAMES_MAX or characters > CHARACTERS_MAX:
            return
        yield name, len(audience)
