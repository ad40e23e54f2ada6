"""A strategy that batches queued updates into links."""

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
"""A link of this size usually fits a datagram: about five hundred short commands."""
LINK_CHARACTERS_MAX = 2**20
"""The approximate size that links can grow to. Only a link with a single update is larger."""
GROWTH_FACTOR_MAX = 4
"""A link is at most this many times as large as the one before it."""
TCP_LINK_CHARACTERS_MIN = 3 * DATAGRAM_CHARACTERS
"""A smaller link does not repay the round trips that a TCP connection needs to get up to speed."""
SLOW_START_ROUND_TRIPS = 8
"""The approximate number of round trips before a new TCP connection can carry large links."""
LINGER_SECONDS = 0.005
"""How long a master keeps updates that can wait, so that they share the next write's link."""
BUSY_SECONDS = 0.02
"""How long the chain counts as busy after an update that could linger."""

LINGER = Timer("linger")


class Batching(SpeedHooks):
    """
    Combines waiting updates into one link, oldest first, up to a limit that grows with the load.

    While a link is in flight, updates accumulate for the next link. A lone update is proposed at
    once, unless its client must wait for another write anyway, like a waiter for a held lock. A
    master lets such updates *linger* until that write comes, or a timer ensures progress. They keep
    their order, and need no link of their own, which would delay the write that they wait for.

    A link may always fill a datagram. A larger one travels by TCP, and a master's lease renewal has
    to wait behind it. So links grow only as far as the network has just shown that it can carry
    them: at the rate of the previous link, the next must take at most half of a renewal's head
    start, the time from the renewal to the lease's end. After a pause or a retransmission that rate
    is low, and links start small again.
    A master that pipelines links over a long round trip keeps them within a datagram.
    """

    # Not part of textbook ("plain") multi-Paxos, and only for servers that elect a master.
    strategy = Strategy("batching", is_plain=False, for_masters=True)

    link_characters_max: ClassVar = LINK_CHARACTERS_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._previous_batch: tuple[int, float] | None = None
        """The previous link's size and proposal time, if it was large enough to allow growth."""
        self._is_lingering = False
        """Whether the timer for lingering updates runs."""
        self._has_lingered = False
        """Whether that timer has fired."""
        self._busy_until = -inf
        """Until when the chain counts as busy, which delays the announcement of decisions."""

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
        """Delay announcing a decision while a lock is contended: the next Accept will carry it."""
        seconds = self.settings.tell_seconds
        if self._is_lingering or any(map(self._can_wait, updates_in(decided))):
            self._busy_until = self.now + BUSY_SECONDS
        return max(seconds, LINGER_SECONDS) if self.now < self._busy_until else seconds

    def timeout_linger(self) -> None:
        """Propose the updates that have waited in vain for another write."""
        self._is_lingering = False
        self._has_lingered = bool(self.queue)
        self.propose_next()

    def should_linger(self) -> bool:
        """Return whether the queued updates should linger, and start or stop the linger timer."""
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
        self._is_lingering = lingers
        self._has_lingered = False
        return lingers

    def _can_wait(self, update: Update) -> bool:
        return self.machine.can_wait(self.snapshot.value, update.command)

    def next_batch(self, updates: Iterable[Update]) -> tuple[Update, ...]:
        """Return the updates of the next link, and remember its size."""
        batch = []
        characters = 0
        characters_max = self._batch_characters_max()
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
        characters = DATAGRAM_CHARACTERS
        head_start = self.settings.renewal_head_start_seconds
        if self._previous_batch and SLOW_START_ROUND_TRIPS * self.round_trip_seconds <= head_start:
            previous_size, proposed_at = self._previous_batch
            elapsed_seconds = self.now - proposed_at
            budget_seconds = head_start / 2
            is_fast = GROWTH_FACTOR_MAX * elapsed_seconds <= budget_seconds
            growth_factor = GROWTH_FACTOR_MAX if is_fast else budget_seconds / elapsed_seconds
            grown_size = int(previous_size * growth_factor)
            characters = grown_size if grown_size >= TCP_LINK_CHARACTERS_MIN else characters
        # In JSON, one character may take up to ESCAPE_BYTES_MAX bytes.
        return min(characters, self.link_characters_max, self.link_bytes_max // ESCAPE_BYTES_MAX)
