"""Batching: all updates that wait when a link begins share it."""

from collections.abc import Iterable
from dataclasses import replace
from math import inf
from typing import Any, ClassVar

from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link, Update, Updates, updates_in
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX
from multipaxos.speed.hooks import SpeedHooks

DATAGRAM_CHARACTERS = 48 * 1024
"""A link of this size usually fits a datagram: some five hundred updates of a few words."""
LINK_CHARACTERS_MAX = 2**20
"""The approximate size that links can grow to. Only a link with a single update is larger."""
GROWTH_FACTOR_MAX = 4
"""A link is at most this many times as large as the one before it."""
TCP_LINK_CHARACTERS_MIN = 3 * DATAGRAM_CHARACTERS
"""A smaller link does not repay the round trips that a TCP connection needs to get up to speed."""
SLOW_START_ROUND_TRIPS = 8
"""A new TCP connection needs about this many to carry a window of large links."""
LINGER_SECONDS = 0.005
"""How long a master keeps updates that can wait, so that they share the next write's link."""
BUSY_SECONDS = 0.02
"""For this long after such an update, it expects one link soon after the other."""

LINGER = Timer("linger")


class Batching(SpeedHooks):
    """
    Combines waiting updates into one link, oldest first, up to a limit that grows with the load.

    While a link is in flight, updates gather for the next one. A lone update waits for nobody,
    unless its client could do nothing before another write anyway, like a waiter for a held lock.
    A master lets such updates *linger* until that write comes, or a timer fires (Progress). They
    keep their order, and need no link of their own, which would delay the write that they wait for.

    A link may always fill a datagram. A larger one travels by TCP, and a master's renewal has to
    wait behind it. So links grow only as far as the network has just shown that it can carry them:
    at the rate of the previous link, the next must take at most half of a renewal's head start.
    After a pause or a retransmission that rate is low, and links start small again.
    A distant master that keeps a window in flight stays with datagrams.
    """

    strategy = Strategy("batching", is_plain=False, for_masters=True)

    link_characters_max: ClassVar = LINK_CHARACTERS_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._previous_batch: tuple[int, float] | None = None
        """
        The size of the previous link and when it was proposed, if it was large enough to matter.
        """
        self._is_lingering = False
        """Whether the timer for lingering updates runs."""
        self._has_lingered = False
        """Whether that timer has fired."""
        self._busy_until = -inf
        """Until when the chain counts as busy, which lets updates linger longer."""

    @override
    def next_link(self) -> Link | None:
        link = super().next_link()
        if not isinstance(link, Updates):
            return link
        if self.should_linger():
            return None
        batch = self.next_batch(self.waiting_updates())
        return replace(link, updates=batch) if len(self.queue) > len(link.updates) else link

    @override
    def seconds_to_tell(self, decided: Link) -> float:
        """Wait longer than super() would while a lock is busy: its next link carries the news."""
        seconds = self.settings.tell_seconds
        if self._is_lingering or any(map(self._can_wait, updates_in(decided))):
            self._busy_until = self.now + BUSY_SECONDS
        return max(seconds, LINGER_SECONDS) if self.now < self._busy_until else seconds

    def timeout_linger(self) -> None:
        """Propose the updates that have waited in vain for another write."""
        self._is_lingering, self._has_lingered = False, bool(self.queue)
        self.propose_next()

    def should_linger(self) -> bool:
        """Tell whether the queued updates get no link yet, and start or stop the timer for that."""
        lingers = (
            all(map(self._can_wait, self.queue.values()))
            and self.master == self.uid
            and not self._has_lingered
            # A link in flight may hold the write that they wait for.
            and not self.links_in_flight()
        )
        if lingers and not self._is_lingering:
            self.set_timer(LINGER, LINGER_SECONDS)
        elif self._is_lingering and not lingers:
            self.cancel_timer(LINGER)
        self._is_lingering, self._has_lingered = lingers, False
        return lingers

    def _can_wait(self, update: Update) -> bool:
        return self.machine.can_wait(self.snapshot.value, update.command)

    def next_batch(self, updates: Iterable[Update]) -> tuple[Update, ...]:
        """Return the updates of the next link, and remember its size."""
        batch, characters, characters_max = [], 0, self._batch_characters_max()
        for update in updates:
            new_total = characters + update.characters
            if characters and new_total > characters_max:
                break
            characters = new_total
            batch.append(update)
        may_grow = GROWTH_FACTOR_MAX * characters >= TCP_LINK_CHARACTERS_MIN
        self._previous_batch = (characters, self.now) if may_grow else None
        return tuple(batch)

    def _batch_characters_max(self) -> int:
        characters, head_start = DATAGRAM_CHARACTERS, self.settings.renewal_head_start_seconds
        if self._previous_batch and SLOW_START_ROUND_TRIPS * self.round_trip_seconds <= head_start:
            previous_size, proposed_at = self._previous_batch
            elapsed_seconds, budget_seconds = self.now - proposed_at, head_start / 2
            grown_size = int(
                previous_size
                * (
                    GROWTH_FACTOR_MAX
                    if GROWTH_FACTOR_MAX * elapsed_seconds <= budget_seconds
                    else budget_seconds / elapsed_seconds
                )
            )
            characters = grown_size if grown_size >= TCP_LINK_CHARACTERS_MIN else characters
        return min(characters, self.link_characters_max, self.link_bytes_max // ESCAPE_BYTES_MAX)
